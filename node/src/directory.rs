//! Data directories. They contain keys, statements and bind values, so only their owner may access
//! them.

use std::path::Path;
use std::{fs, io};

use crate::platform;

/// Creates a directory that only its owner can access, or restricts an existing one. This also
/// protects its contents, whatever their own modes.
pub fn ensure_private_directory(path: &Path) -> io::Result<()> {
    platform::create_private_directory(path)?;
    let (true, Some(private)) = (platform::is_open_to_others(path)?, platform::permissions(0o700))
    else {
        return Ok(());
    };
    match fs::set_permissions(path, private) {
        // A writable volume may belong to another user. That works, so only warn.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let path = path.display();
            tracing::warn!(
                "other users on this machine can access {path}, which belongs to another user; run `chmod 700 {path}` as its owner"
            );
            Ok(())
        }
        closed => closed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("there").permissions().mode() & 0o777
    }

    #[test]
    fn new_and_existing_data_directories_get_mode_0700() {
        let parent = std::env::temp_dir().join(format!("writ-directory-{}", std::process::id()));
        let path = parent.join("data");
        ensure_private_directory(&path).expect("made");
        assert_eq!(mode(&path), 0o700);
        // One from before.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("opened");
        fs::write(path.join("kept"), "x").expect("a file");
        ensure_private_directory(&path).expect("closed");
        assert_eq!(mode(&path), 0o700);
        assert_eq!(fs::read_to_string(path.join("kept")).expect("read"), "x");
        fs::remove_dir_all(&parent).expect("gone");
    }
}
