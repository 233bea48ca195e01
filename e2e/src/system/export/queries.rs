//! The views of an export in DuckDB, compared with find(1).

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::{setup, shell, tree};

use super::{Run, Tally, Up, fixtures, script};

/// The most memory of an export, in KiB.
const MEMORY_MAX: u64 = 256 << 10;

/// Runs the tests with few files.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("export", "clones, the trash and odd names equal find", || clones(&run.scratch("clones")?));
    for release in fixtures::RELEASES {
        tally.test("export", &format!("backup of {release}"), || released(&run.scratch(release)?, release));
    }
    Ok(())
}

/// Exports 500,000 files, and prints the time and the memory that it takes.
pub fn large(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("export", "500,000 files equal find", || {
        let dir = run.scratch("large")?;
        let served = Up::in_folder(&dir, "4GiB").start()?;
        for number in 0..500 {
            let parent = served.mount().join(format!("project-{}/run-{number}", number % 20));
            fs::create_dir_all(&parent)?;
            for file in 0..1_000 {
                let len = if file % 50 == 0 { 8 * file } else { 0 };
                fs::write(parent.join(format!("sample-{number}-{file}.dat")), vec![1; len])?;
            }
            fs::hard_link(parent.join(format!("sample-{number}-50.dat")), parent.with_extension("link"))?;
        }
        let measured = script(
            &dir,
            "chown -R 7:8 mnt/project-1/run-1; touch -d '100 days ago' mnt/project-2/run-2/*
             holdfast sync mnt; holdfast metadata backup backup --data data
             /usr/bin/time -f '%e s, %U s user, %S s system, peak KiB: %M' $HOLDFAST metadata export out --backup backup 2>&1",
        )?;
        print!("{measured}");
        let peak: u64 = measured.split_whitespace().last().context("no output")?.parse()?;
        ensure!(peak <= MEMORY_MAX, "the export took {peak} KiB of memory");
        print!("{}", duckdb(&dir, &["compare", "default", "../mnt"])?);
        served.stop().map(drop)
    });
    Ok(())
}

/// Runs views.py on the export in `dir/out`.
fn duckdb(dir: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let program = tree::root().join("e2e/src/system/export/views.py");
    shell::read(setup::python_with_duckdb()?.current_dir(dir.join("out")).arg(program).args(arguments))
}

fn answers(dir: &Path, query: &str, expected: &str) -> anyhow::Result<()> {
    let found = duckdb(dir, &["query", query])?;
    ensure!(found.trim_end() == expected, "{query}\ngave:\n{found}expected:\n{expected}");
    Ok(())
}

fn clones(dir: &Path) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let served = up.start()?;
    script(
        dir,
        r#"cd mnt; mkdir -p a/b/c limited $'\xfe' $'\xff' empty
           seq 50000 > a/b/linked; ln a/b/linked a/b/c/second; ln a/b/linked $'\xff/third'
           for name in $'\xfe/\xc3' $'new\nline' "it's" '\x41' é limited/file a/gone; do echo text > "$name"; done
           ln -s a symlink; mkfifo fifo; mknod device c 1 3; truncate -s 1T sparse
           chown 4000000000:7 a/b/linked; chown 5:6 é; chmod 4751 é
           touch -d '100 days ago' a/b/linked; touch -d 1960-01-01 é; touch -m -d '100 days ago' "it's"
           holdfast quota set limited --bytes 1MiB --data ../data
           holdfast quota set . --user 5 --bytes 2MiB --soft-bytes 1MiB --data ../data
           holdfast quota set . --group 6 --inodes 9 --data ../data
           holdfast snapshot create first default --data ../data
           for name in copy deleted; do holdfast volume clone default@first $name --data ../data; done
           rm a/gone; mv a/b moved; seq 9000 > limited/file; seq 9000 > é"#,
    )?;
    served.stop()?;
    up.also_mount("copy")?;
    let served = up.start()?;
    script(
        dir,
        "rm -r copy/a/b/c copy/fifo; echo new > copy/a/new
         holdfast snapshot create second copy --data data
         holdfast volume clone copy@second nested --data data
         rm copy/a/new copy/symlink
         holdfast volume delete deleted --yes --data data; holdfast volume create deleted --data data",
    )?;
    served.stop()?;
    up.also_mount("nested")?;
    let served = up.start()?;
    script(
        dir,
        "exec 3< mnt/sparse; rm mnt/sparse; holdfast sync mnt; holdfast metadata export out --data data",
    )?;
    for (volume, mount) in [("default", "../mnt"), ("copy", "../copy"), ("nested", "../nested")] {
        print!("{}", duckdb(dir, &["compare", volume, mount])?);
    }
    served.stop()?;
    answers(
        dir,
        "SELECT deleted_at IS NULL, count(*) FROM volumes JOIN inodes USING (volume_id)
         WHERE volume = 'deleted' GROUP BY ALL ORDER BY ALL",
        "False 20\nTrue 1",
    )?;
    answers(dir, "SELECT path FROM paths WHERE volume = 'deleted'", "/")?;
    answers(
        dir,
        "SELECT type, if(type = 'directory', 0, id), q.used_bytes, q.limit_bytes, q.limit_inodes, soft_limit_bytes
         FROM quotas q JOIN volumes USING (volume_id) WHERE volume = 'nested' ORDER BY ALL",
        "directory 0 4096 1048576 None None\ngroup 6 4096 None 9 None\nuser 5 4096 2097152 None 1048576",
    )?;
    let manual = fs::read_to_string(tree::root().join("docs/operate/analytics.md"))?;
    for query in manual.split("```sql").skip(1).filter_map(|rest| rest.split("```").next()) {
        duckdb(dir, &["query", query])?;
    }
    Ok(())
}

fn released(dir: &Path, release: &str) -> anyhow::Result<()> {
    let fixture = fixtures::dir(release);
    fs::copy(fixture.join("metadata.backup"), dir.join("backup"))?;
    script(dir, "holdfast metadata export out --backup backup")?;
    let query =
        "SELECT path[2:] || ':', 'inode', inode, 'owner', uid || ':' || gid, 'links', links, 'size', size
                 FROM paths WHERE path <> '/'";
    let found: BTreeSet<String> = duckdb(dir, &["query", query])?.lines().map(str::to_owned).collect();
    let without_mode_and_device = |line: &str| {
        let (start, rest) = line.split_once(" mode ")?;
        Some(format!("{start} {}", rest.split_once(' ')?.1.split_once(" device ")?.0))
    };
    let recorded = fs::read_to_string(fixture.join("volume-default.txt"))?;
    let expected: BTreeSet<String> = recorded.lines().filter_map(without_mode_and_device).collect();
    ensure!(!found.is_empty() && found == expected, "these lines differ: {:#?}", &found ^ &expected);
    Ok(())
}
