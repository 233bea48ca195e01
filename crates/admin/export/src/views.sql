-- Views of a Holdfast metadata export. In this directory, run: duckdb -init views.sql

CREATE OR REPLACE VIEW volumes AS FROM 'volumes.parquet';
CREATE OR REPLACE VIEW inodes AS FROM 'inodes.parquet';
CREATE OR REPLACE VIEW names AS FROM 'names.parquet';
CREATE OR REPLACE VIEW quotas AS FROM 'quotas.parquet';

-- The volumes that the views below cover. Replace this view to include the trash, or to look at fewer volumes.
CREATE OR REPLACE VIEW selected_volumes AS FROM volumes WHERE deleted_at IS NULL;

-- Each directory, with the prefix of the paths in it and the inodes from the root down to itself.
CREATE OR REPLACE VIEW directories AS
WITH RECURSIVE
    subdirectories AS MATERIALIZED (
        SELECT names.* FROM names JOIN inodes USING (volume_id, inode) WHERE type = 'directory'
    ),
    tree(volume_id, inode, path, prefix, prefix_bytes, ancestors) AS (
        SELECT volume_id, 1::UBIGINT, '/', '/', '/'::BLOB, [1::UBIGINT] FROM selected_volumes
        UNION ALL
        SELECT child.volume_id, child.inode, prefix || name, prefix || name || '/',
            prefix_bytes || name_bytes || '/'::BLOB, list_append(ancestors, child.inode)
        FROM tree JOIN subdirectories child ON child.volume_id = tree.volume_id AND child.parent = tree.inode
    )
FROM tree;

-- What find(1) lists: one row for each name, and one for the root.
CREATE OR REPLACE VIEW paths AS
WITH entries(volume_id, inode, path, path_bytes) AS (
    SELECT volume_id, 1::UBIGINT, '/', '/'::BLOB FROM selected_volumes
    UNION ALL
    SELECT names.volume_id, names.inode, prefix || name, prefix_bytes || name_bytes
    FROM names JOIN directories ON names.volume_id = directories.volume_id AND names.parent = directories.inode
)
SELECT volume, path, inodes.*, path_bytes
FROM entries JOIN inodes USING (volume_id, inode) JOIN selected_volumes USING (volume_id);

CREATE OR REPLACE VIEW usage_by_owner AS
SELECT volume, uid, sum(inodes.used_bytes) AS used_bytes, count(*) AS inodes, volume_id
FROM inodes JOIN selected_volumes USING (volume_id)
GROUP BY volume_id, volume, uid
ORDER BY 3 DESC, volume, uid;

-- What `du -s` reports for each directory: a file with several names below it counts once.
CREATE OR REPLACE VIEW largest_directories AS
WITH
    containing AS (SELECT volume_id, inode AS parent, unnest(ancestors) AS ancestor FROM directories),
    entries AS (
        SELECT volume_id, parent, inode, used_bytes, links > 1 AND type <> 'directory' AS is_linked
        FROM names JOIN inodes USING (volume_id, inode)
    ),
    -- Files with one name are summed first, so that only directories and hard links multiply by their depth.
    direct AS (
        SELECT volume_id, parent, sum(used_bytes) AS used_bytes, count(*) AS inodes
        FROM entries WHERE NOT is_linked GROUP BY ALL
    ),
    parts(volume_id, inode, used_bytes, inodes) AS (
        SELECT volume_id, ancestor, used_bytes, inodes FROM direct JOIN containing USING (volume_id, parent)
        UNION ALL
        SELECT volume_id, ancestor, any_value(used_bytes), 1
        FROM entries JOIN containing USING (volume_id, parent) WHERE is_linked GROUP BY volume_id, ancestor, inode
        UNION ALL
        SELECT volume_id, inode, 0, 1 FROM directories
    )
SELECT volume, path, sum(parts.used_bytes) AS used_bytes, sum(parts.inodes) AS inodes, volume_id, inode
FROM parts JOIN directories USING (volume_id, inode) JOIN selected_volumes USING (volume_id)
GROUP BY volume_id, inode, volume, path
ORDER BY 3 DESC, volume, path;

-- Files that were neither read nor modified in the 30 days before the export, each under its first path.
CREATE OR REPLACE VIEW cold_data AS
SELECT paths.volume, min(path) AS path, paths.used_bytes,
    (epoch_us(as_of) - epoch_us(greatest(atime, mtime))) // 86400000000 AS idle_days, uid, volume_id, inode
FROM paths JOIN selected_volumes USING (volume_id)
WHERE type = 'file' AND idle_days >= 30
GROUP BY ALL
ORDER BY 3 DESC, 1, 2;
