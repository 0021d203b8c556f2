//! Detects that a path lies on a volume that `/etc/fstab` lists but that is not mounted.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{self, Path, PathBuf};

/// Limits symbolic link resolution, to break loops.
const MAX_LINKS: u32 = 16;

/// An unmounted `/etc/fstab` mount point above `path`. The path need not exist.
pub fn unmounted_above(path: &Path) -> Option<PathBuf> {
    let listed = mount_points(&fs::read("/etc/fstab").ok()?);
    let mounted = mount_points(&fs::read("/proc/self/mounts").ok()?);
    let path = resolve(&path::absolute(path).ok()?, MAX_LINKS);
    let mut listed = listed.iter().map(|point| resolve(point, MAX_LINKS));
    listed.find(|point| path.starts_with(point) && !mounted.contains(point))
}

/// The mount points in an fstab-format table, except root and swap.
fn mount_points(table: &[u8]) -> Vec<PathBuf> {
    let point = |line: &[u8]| {
        let fields = line.split(u8::is_ascii_whitespace);
        let mut fields = fields.filter(|field| !field.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = PathBuf::from(OsString::from_vec(unescape(fields.next()?)));
        (point.is_absolute() && point.parent().is_some()).then_some(point)
    };
    let lines = table.split(|byte| *byte == b'\n');
    lines.filter_map(point).collect()
}

/// Decodes octal escapes, such as `\040`.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let (byte, rest) = match field {
            [
                b'\\',
                a @ b'0'..=b'3',
                b @ b'0'..=b'7',
                c @ b'0'..=b'7',
                rest @ ..,
            ] => (((a - b'0') << 6) | ((b - b'0') << 3) | (c - b'0'), rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return bytes,
        };
        bytes.push(byte);
        field = rest;
    }
}

/// Like [`fs::canonicalize`], but accepts missing paths, such as a link target on an unmounted volume.
fn resolve(path: &Path, links_left: u32) -> PathBuf {
    if let Ok(resolved) = fs::canonicalize(path) {
        return resolved;
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.to_owned();
    };
    match fs::read_link(parent.join(name)) {
        Ok(target) if links_left > 0 => resolve(&parent.join(target), links_left - 1),
        _ => resolve(parent, links_left).join(name),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn comments_swap_and_the_root_are_no_mount_points() {
        let table = b"# /dev/a /old ext4\nUUID=1 / ext4 defaults 0 1\n\n/dev/b none swap sw\n\
                      \t/dev/c\t/mnt/my\\040data/  xfs nofail\nlone\n";
        assert_eq!(mount_points(table), [Path::new("/mnt/my data")]);
    }

    #[test]
    fn a_dangling_link_is_followed_and_a_loop_ends() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        symlink("volume/data", root.join("link")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        let resolved = |path| resolve(&root.join(path), MAX_LINKS);
        assert_eq!(resolved("link/node"), root.join("volume/data/node"));
        assert_eq!(resolved("link/"), root.join("volume/data"));
        assert_eq!(resolved("loop"), root.join("loop"));
    }
}
