//! Reads a file up to the largest size, and makes text of its bytes.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{LARGEST_FILE_MIB, TraceError};

/// The bytes at the beginning of a file that show whether it is text.
const HEAD: usize = 4096;

/// The bytes of the file `path`, which can be a pipe.
///
/// # Errors
/// The file cannot be read, is too large, or is not text.
pub fn contents(path: &Path) -> Result<Vec<u8>, TraceError> {
    let fault = |e: std::io::Error| TraceError::Io(e.to_string());
    let most = LARGEST_FILE_MIB << 20;
    let file = File::open(path).map_err(fault)?;
    let size = file.metadata().map_err(fault)?.len();
    if size > most {
        return Err(TraceError::FileTooLarge);
    }
    let mut bytes = Vec::with_capacity(size as usize);
    let mut file = file.take(HEAD as u64);
    file.read_to_end(&mut bytes).map_err(fault)?;
    check_text(&bytes)?;

    // A pipe has no size, and a buffer that grows by itself can reach twice the limit. Unused pages need no memory. If the
    // reservation fails, a small trace still fits.
    if size == 0 {
        let _ = bytes.try_reserve_exact(most as usize - bytes.len());
    }
    file.set_limit(most - bytes.len() as u64);
    file.read_to_end(&mut bytes).map_err(fault)?;
    match file.into_inner().read(&mut [0]).map_err(fault)? {
        0 => Ok(bytes),
        _ => Err(TraceError::FileTooLarge),
    }
}

fn check_text(bytes: &[u8]) -> Result<(), TraceError> {
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Ok(()),
        _ if bytes.iter().take(HEAD).any(|byte| *byte == 0) => Err(TraceError::NotText),
        _ => Ok(()),
    }
}

/// The text in UTF-8, in UTF-16 with a byte order mark, or else in Latin-1. Each line of the result ends with `\n`.
pub(super) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TraceError> {
    check_text(bytes)?;
    let mut text: Cow<str> = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes).into(),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes).into(),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => match str::from_utf8(rest) {
            Ok(text) => text.into(),
            Err(_) => rest.iter().copied().map(char::from).collect(),
        },
    };
    for end in ["\r\n", "\r"] {
        if text.contains('\r') {
            text = text.replace(end, "\n").into();
        }
    }
    match text.trim_start().is_empty() {
        true => Err(TraceError::EmptyFile),
        false => Ok(text),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    char::decode_utf16(units)
        .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

/// The first lines of `text` with their offsets. Of a very long line, only the beginning is returned.
pub(super) fn head(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let text = &text[..text.floor_char_boundary((super::LARGEST_ROW_MIB << 20) as usize)];
    let lines = text.split('\n').take(super::HEAD_LINES);
    lines.scan(0, |offset, line| {
        let start = std::mem::replace(offset, *offset + line.len() + 1);
        Some((start, line))
    })
}
