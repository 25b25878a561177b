//! Checks whether the agent may start a program of the administrator. The agent runs as root, so other users must not
//! be able to replace the program.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

const OTHERS_WRITE: u32 = 0o022;

/// The real path of the program, if only root and the agent's own user can replace it or a directory above it.
pub(super) fn trusted(program: &Path) -> Result<PathBuf, String> {
    let real = protected_path(program)?;
    check_links(program)?;
    if !real.is_file() {
        return Err(format!("{} is not a file", real.display()));
    }
    Ok(real)
}

/// Checks that other users can neither create `path` nor redirect a symbolic link on the way to it. The links must not
/// form a loop.
fn check_links(path: &Path) -> Result<(), String> {
    for (step, directory) in path.ancestors().zip(path.ancestors().skip(1)) {
        // Only a user who can change the directory above a missing one can create it.
        if directory.exists() {
            protected_path(directory)?;
        }
        if let Ok(target) = step.read_link() {
            // A final slash would hide that the target is a link too.
            check_links(directory.join(target).components().as_path())?;
        }
    }
    Ok(())
}

/// The real path of `path`, if other users can change neither that file nor a directory above it.
fn protected_path(path: &Path) -> Result<PathBuf, String> {
    let failed =
        |path: &Path, error: io::Error| format!("{} cannot be examined: {error}", path.display());
    let real = path.canonicalize().map_err(|error| failed(path, error))?;
    let own = nix::unistd::geteuid().as_raw();
    for path in real.ancestors() {
        let meta = path.metadata().map_err(|error| failed(path, error))?;
        if meta.mode() & OTHERS_WRITE != 0 {
            return Err(format!(
                "{} can be changed by others: `chmod go-w {}`",
                path.display(),
                path.display()
            ));
        }
        if meta.uid() != 0 && meta.uid() != own {
            return Err(format!("{} belongs to a user other than root", path.display()));
        }
    }
    Ok(real)
}

/// The real path of the program, if neither the program nor a file among its arguments can be replaced by other users:
/// a script is an argument of its interpreter.
pub fn trusted_command(program: &Path, args: &[String]) -> Result<PathBuf, String> {
    // The program is started in the directory /.
    let files = args.iter().map(|arg| Path::new("/").join(arg));
    for file in files {
        let is_loop = |error: io::Error| error.raw_os_error() == Some(Errno::ELOOP as i32);
        if file.is_file() || file.metadata().is_err_and(is_loop) {
            protected_path(&file)?;
        }
        // Another user could put a script at a path that is not a file now, just after this check.
        check_links(&file)?;
    }
    trusted(program)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_program_that_others_could_replace_is_refused() {
        // The test uses the checkout, because directories below /tmp are not trusted: all users can write to /tmp.
        let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let program = dir.path().join("hook");
        std::fs::write(&program, "#!/bin/true\n").unwrap();
        set_permissions(&program, Permissions::from_mode(0o775)).unwrap();
        let why = trusted(&program).unwrap_err();
        assert!(why.contains("can be changed by others"), "{why}");
        set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
        set_permissions(dir.path(), Permissions::from_mode(0o757)).unwrap();
        let why = trusted(&program).unwrap_err();
        assert!(why.contains(&*dir.path().to_string_lossy()), "{why}");
        set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
        let here = env!("CARGO_MANIFEST_DIR");
        match trusted(Path::new(here)) {
            // The content of the checkout can be trusted only if the checkout itself is.
            Err(why) if why.ends_with("is not a file") => {
                assert_eq!(trusted(&program).unwrap(), program.canonicalize().unwrap());
            }
            other => assert!(other.is_err()),
        }
        let in_tmp = tempfile::NamedTempFile::new().unwrap();
        let why = trusted(in_tmp.path()).unwrap_err();
        assert!(why.contains("/tmp can be changed by others"), "{why}");
    }

    #[test]
    fn a_link_that_others_could_redirect_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("hook");
        std::os::unix::fs::symlink("/bin/sh", &link).unwrap();
        assert!(trusted(Path::new("/bin/sh")).is_ok());
        let why = trusted(&link).unwrap_err();
        assert!(why.contains("can be changed by others"), "{why}");
    }

    #[test]
    fn a_script_that_others_could_replace_is_refused_beside_its_interpreter() {
        let script = tempfile::NamedTempFile::new().unwrap();
        let path = script.path().to_string_lossy().into_owned();
        let shell = Path::new("/bin/sh");
        assert_eq!(trusted_command(shell, &["-c".into()]), trusted(shell));
        for path in [&path[1..], path.as_str()] {
            let why = trusted_command(shell, &[path.into()]).unwrap_err();
            assert!(why.contains("/tmp can be changed by others"), "{why}");
        }
    }

    #[test]
    fn a_script_that_others_could_create_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        std::fs::create_dir(at("directory")).unwrap();
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        std::os::unix::fs::symlink("loop", at("loop")).unwrap();
        let check = |arg: &str| trusted_command(Path::new("/bin/sh"), &[arg.to_owned()]);
        for name in ["missing", "missing/script", "directory", "pipe", "loop"] {
            assert!(check(at(name).to_str().unwrap()).is_err(), "{name}");
        }
        for arg in ["", "tmp", "/dev/null", "/etc/missing/script", "https://example.com/a"] {
            assert!(check(arg).is_ok(), "{arg}");
        }
    }
}
