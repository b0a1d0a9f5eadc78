//! Where the command's results go: the standard output, and files that take their names when they
//! are complete.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Prints a result. A reader that has gone away wants no more of it, which is no failure.
pub fn print(text: &str) -> Result<(), String> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("the standard output cannot be written: {error}"))
        }
        _ => Ok(()),
    }
}

/// Tells the user something besides the results.
pub fn tell(text: &str) {
    // If even that cannot be written, there is nobody to tell.
    let _ = writeln!(io::stderr(), "{text}");
}

/// A file that is written beside the one whose name it takes at the end, which stays as it is if
/// the end does not come.
pub struct ResultFile {
    path: PathBuf,
    /// Its name until then. A device or a pipe cannot be replaced and is written itself.
    beside: Option<PathBuf>,
    /// Whether it is an older file that is written itself, and was not emptied yet.
    has_older: bool,
    out: BufWriter<File>,
}

impl ResultFile {
    /// Finds out whether it can be written: a run of an hour must not end at a typing error in a
    /// path.
    pub fn create(path: &Path) -> Result<ResultFile, String> {
        // What a link leads to is replaced, not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if fs::metadata(&path).map_or(true, |known| known.is_file()) {
            let mut beside = path.clone().into_os_string();
            beside.push(".incomplete");
            if let Ok(file) = File::create(&beside) {
                let beside = Some(beside.into());
                return Ok(ResultFile {
                    path,
                    beside,
                    has_older: false,
                    out: BufWriter::new(file),
                });
            }
        }
        let has_older = path.is_file();
        let file = File::options().write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(ResultFile { path, beside: None, has_older, out: BufWriter::new(file) })
    }

    /// Writes all of it.
    pub fn write_whole(mut self, text: &str) -> Result<(), String> {
        let written = self.write_all(text.as_bytes());
        written.map_err(|error| self.failed(&error))?;
        self.finish()
    }

    /// It is complete.
    pub fn finish(mut self) -> Result<(), String> {
        self.drop_older().and_then(|()| self.out.flush()).map_err(|error| self.failed(&error))?;
        let Some(beside) = &self.beside else { return Ok(()) };
        // A file that is mounted by itself, as into a container, cannot be replaced.
        let taken =
            fs::rename(beside, &self.path).or_else(|_| fs::copy(beside, &self.path).map(drop));
        taken.map_err(|error| self.failed(&error))
    }

    fn drop_older(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.has_older) { self.out.get_ref().set_len(0) } else { Ok(()) }
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("{} cannot be written: {error}", self.path.display())
    }
}

impl Write for ResultFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.drop_older()?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Drop for ResultFile {
    fn drop(&mut self) {
        if let Some(beside) = &self.beside {
            // It is gone if it has taken its name.
            let _ = fs::remove_file(beside);
        }
    }
}
