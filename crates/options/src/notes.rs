//! The notes of a VM: the `#` lines of its configuration file.

use percent_encoding::percent_decode_str;

/// The notes in the text of a configuration file; empty if there are none. `None` if they are not valid text.
///
/// Proxmox VE writes each line percent-encoded after a `#` (pve-common: Tools.pm: encode_text). Lines after the first `[`
/// belong to a snapshot. White space at the end is dropped, as `qm` does (QemuServer.pm: parse_vm_config) and `pct` does
/// not, so the result must not be written back.
pub fn read_notes(text: &str) -> Option<String> {
    let active = text.lines().take_while(|line| !line.starts_with('['));
    // Proxmox VE also reads the option `description` as notes (QemuServer.pm: parse_vm_config).
    let encoded = active.filter_map(|line| {
        let option = || line.strip_prefix("description:").map(str::trim);
        line.strip_prefix('#').or_else(option)
    });
    let lines: Result<Vec<_>, _> =
        encoded.map(|line| percent_decode_str(line).decode_utf8()).collect();
    Some(lines.ok()?.join("\n").trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_read_as_pve_writes_them() {
        let text =
            "#Web%3A 100 %25\n#%E2%82%AC\n#\ncores: 2\n\n[before]\n#a snapshot's\ncores: 1\n";
        assert_eq!(read_notes(text).unwrap(), "Web: 100 %\n€");
        assert_eq!(read_notes("cores: 2\n").unwrap(), "");
        assert_eq!(read_notes("#%ff\ncores: 2\n"), None);
    }
}
