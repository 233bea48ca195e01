#!/usr/bin/env bash
# Tests the script $1 in the current directory, which is empty. ci.rs runs this.
set -euxo pipefail
script=$1
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER CLIPPY_CONF_DIR
export CARGO_BUILD_BUILD_DIR=$PWD/build CARGO_INCREMENTAL=0 CARGO_TERM_COLOR=never

commit() { git add . && git -c user.name=test -c user.email= -c commit.gpgsign=false commit --quiet -m change; }
write() { echo "pub const WORD: &str = \"$1\"; ${2:-}" >word/src/lib.rs; }
ci() (
    clone=$(mktemp --directory ../clone-XXXX)
    git clone --quiet . "$clone" && cd "$clone" && bash "$script" "$@" 2>&1
)

mkdir -p work/src work/word/src && cd work && git init --quiet
printf '[package]\nname = "word"\nedition = "2024"\n' >word/Cargo.toml
printf '[package]\nname = "say"\nedition = "2024"\n[workspace]\n[dependencies]\nword.path = "word"\n' >Cargo.toml
echo 'fn main() { println!("said {}", word::WORD); }' >src/main.rs
echo /target >.gitignore
write first 'fn unused() {}' && cargo generate-lockfile --offline && commit
[[ $(ci cargo run) == *"Compiling word"*"said first" ]]

: "Another checkout builds and lints other code, and only the crate that has changed is built again."
write foreign && cargo build && cargo clippy --workspace -- --deny warnings && git checkout word
echo '// changed' >>src/main.rs && commit
output=$(ci cargo run)
[[ $output == *"Compiling say"*"said first" && $output != *"Compiling word"* ]]
[[ $(ci cargo clippy --workspace -- --deny warnings) == *"never used"* ]]

: "A run is killed before it builds."
write second && commit
ci sh -c "kill -9 \$PPID" || true
[[ $(ci cargo run) == *"said second" ]]

: "An older commit follows a newer one, and Git was interrupted."
git reset --quiet --hard HEAD~ && touch ../build-ci/tree/.git/index.lock
[[ $(ci cargo run) == *"said first" ]]

: "The clock was set back."
find ../build -exec touch --date tomorrow {} +
write third && commit
[[ $(ci cargo run) == *"said third" ]]

: "A failure reaches the caller."
if ci false; then exit 1; fi
