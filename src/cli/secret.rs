//! `jumpgate secret`: makes a secret for a cluster's nodes.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use jumpgate_tools::{AtomicFile, note};

use super::Failure;

/// The number of random bytes in a secret.
const SECRET_BYTES: usize = 32;

/// The arguments of `secret`.
#[derive(Debug, Args)]
#[command(after_help = "\
The file gets mode 600 and appears complete. An existing file stays as it is, and the exit code is 0. So a node's start script
can run this each time.

Examples:
  jumpgate secret /run/jumpgate/secret")]
pub struct Secret {
    /// The file to make
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

impl Secret {
    /// Makes the file, unless it exists.
    ///
    /// # Errors
    /// If it can't be written.
    pub fn run(self) -> Result<(), Failure> {
        let path = self.file.display();
        match make(&self.file) {
            Ok(true) => note(&format!("{path} holds a new secret")),
            Ok(false) => note(&format!("{path} is there already and stays as it is")),
            Err(error) => return Err(Failure::Failed(format!("cannot make {path}: {error}"))),
        }
        Ok(())
    }
}

/// Returns whether the file was made.
fn make(path: &Path) -> io::Result<bool> {
    if path.try_exists()? {
        return Ok(false);
    }
    let bytes: [u8; SECRET_BYTES] = rand::random();
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect();
    let placed = AtomicFile::beside(path, 0o600).and_then(|mut temporary| {
        temporary.write_all(text.as_bytes())?;
        temporary.place()
    });
    match placed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.exists() => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    #[cfg(unix)]
    fn a_secret_is_private_and_is_never_replaced() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = std::env::temp_dir().join(format!("jumpgate-secret-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("a folder");
        let file = folder.join("secret");
        assert!(make(&file).expect("made"));
        let first = fs::read(&file).expect("readable");
        assert_eq!(first.len(), 2 * SECRET_BYTES + 1);
        assert_eq!(fs::metadata(&file).expect("there").permissions().mode() & 0o777, 0o600);
        assert!(!make(&file).expect("left alone"));
        assert_eq!(fs::read(&file).expect("readable"), first);
        assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 1, "a temporary file was left behind");
        fs::remove_dir_all(&folder).expect("removed");
        assert!(make(&file).is_err(), "no such folder");
    }
}
