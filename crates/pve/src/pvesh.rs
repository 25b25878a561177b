//! Queries the API of Proxmox VE through `pvesh`, as a fallback and a cross-check for direct readings.
//!
//! Each call starts Perl with the whole API, which takes 0.8 s of CPU time. A steady tick makes no call.

use std::path::PathBuf;

use serde::{Deserialize, Deserializer};

use super::command;
use super::error::{Cause, CommandError, check, failed};
use super::qm::CommandLimits;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{VmId, sanitize};

#[derive(Debug, Clone)]
pub struct Pvesh {
    program: PathBuf,
    limits: CommandLimits,
}

/// One guest of `/cluster/resources`, on any node. The values are up to ten seconds old, or up to five minutes for a
/// failed node (pmxcfs: status.c: rrd_entry_is_old).
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct GuestResources {
    pub vmid: VmId,
    /// The status in Proxmox VE: `running`, `stopped`, any QMP state, or `unknown` if the node does not report.
    #[serde(deserialize_with = "word")]
    pub status: String,
    /// The used CPU as a fraction of `maxcpu`; it can exceed 1. `None` if the value is missing. Proxmox VE also reports
    /// 0 in the first sample after a start, a migration or a restart of pvestatd: see [`GuestResources::cpu_used`].
    #[serde(default, deserialize_with = "fraction")]
    pub cpu: Option<f64>,
    /// The number of vCPUs.
    #[serde(default, deserialize_with = "fraction")]
    pub maxcpu: Option<f64>,
    /// The used memory in bytes. If the balloon driver reports statistics, this is total − free in the guest, so page
    /// cache counts as used; else it is the memory of the QEMU process on the node.
    #[serde(default, deserialize_with = "whole")]
    pub mem: Option<u64>,
}

impl GuestResources {
    /// The used CPU in cores; `None` if unknown. The value 0 counts as unknown, because Proxmox VE reports it while
    /// there is no second sample, and a running guest always uses some CPU.
    pub fn cpu_used(&self) -> Option<f64> {
        Some(self.cpu.filter(|cpu| *cpu > 0.0)? * self.maxcpu?)
    }

    /// The used memory in bytes; `None` if unknown. The value 0 counts as unknown, because a running guest always uses
    /// some memory.
    pub fn memory_used(&self) -> Option<u64> {
        self.mem.filter(|mem| *mem > 0)
    }
}

impl Pvesh {
    pub fn new(layout: &Layout, limits: CommandLimits) -> Self {
        Self { program: layout.pvesh(), limits }
    }

    /// Reads all guests of the cluster: `pvesh get /cluster/resources --type vm`.
    ///
    /// # Errors
    /// When the command fails, or its output is not a list. A guest that cannot be parsed is omitted.
    pub async fn cluster_resources(&self) -> Result<Vec<GuestResources>, CommandError> {
        let args = ["get", "/cluster/resources", "--type", "vm", "--output-format", "json"];
        let guests: Vec<serde_json::Value> = self.get(&args).await?;
        Ok(readable(guests))
    }

    /// Reads the version of Proxmox VE: `pvesh get /version`.
    pub async fn version(&self) -> Result<String, CommandError> {
        #[derive(Deserialize)]
        struct Version {
            version: String,
        }
        let args = ["get", "/version", "--output-format", "json"];
        let version: Version = self.get(&args).await?;
        Ok(sanitize(&version.version, 40))
    }

    pub(super) async fn get<T: serde::de::DeserializeOwned>(
        &self,
        args: &[&str],
    ) -> Result<T, CommandError> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let done = check(command::run(&self.program, &args, self.limits.read).await)?;
        serde_json::from_str(&done.stdout).map_err(|error| {
            let why = sanitize(&error.to_string(), 200);
            failed(&done, Cause::BadOutput(why))
        })
    }
}

/// The guests that can be parsed. The others are unknown, as are guests that the list does not contain.
fn readable(guests: Vec<serde_json::Value>) -> Vec<GuestResources> {
    let guests = guests.into_iter().map(serde_json::from_value);
    let mut readable = Vec::new();
    for guest in guests {
        match guest {
            Ok(guest) => readable.push(guest),
            Err(e) => tracing::debug!("a guest in /cluster/resources cannot be read: {e}"),
        }
    }
    readable
}

/// A number in Perl's output. Its type varies: Perl quotes a number that was once used as text.
#[derive(Deserialize)]
#[serde(untagged)]
enum JsonScalar {
    Whole(u64),
    Fraction(f64),
    Flag(bool),
    Text(String),
}

impl JsonScalar {
    fn number(self) -> Option<f64> {
        let number = match self {
            Self::Whole(n) => n as f64,
            Self::Fraction(n) => n,
            Self::Flag(flag) => f64::from(u8::from(flag)),
            Self::Text(text) => text.parse().ok()?,
        };
        (number.is_finite() && number >= 0.0).then_some(number)
    }
}

/// Parses a number that may be absent or null.
pub(super) fn fraction<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
    let Some(scalar) = Option::<JsonScalar>::deserialize(from)? else {
        return Ok(None);
    };
    let number = scalar.number();
    number.map(Some).ok_or_else(|| serde::de::Error::custom("expected a number, 0 or more"))
}

fn whole<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    // `as` saturates. No real size in bytes exceeds 2^53.
    Ok(fraction(from)?.map(|number| number as u64))
}

/// Reads a short text, such as a status, and makes it safe to print.
pub(super) fn word<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(sanitize(&String::deserialize(from)?, 40))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_cannot_be_read_hides_no_other() {
        let text = r#"[{"vmid":99,"node":"a","type":"qemu","status":"running"},
            {"vmid":101,"node":"a","type":"qemu","status":"running","mem":"much"},
            {"vmid":102,"node":"a","type":"qemu","status":"running"}, 7]"#;
        let guests = readable(serde_json::from_str(text).unwrap());
        let ids: Vec<u32> = guests.iter().map(|guest| guest.vmid.get()).collect();
        assert_eq!(ids, [102]);
    }

    fn parse(text: &str) -> serde_json::Result<Vec<GuestResources>> {
        serde_json::from_str(text)
    }

    macro_rules! recording {
        ($name:literal) => {
            parse(include_str!(concat!("../../../tests/data/recordings/", $name))).unwrap()
        };
    }

    #[test]
    fn a_recorded_busy_vm_has_its_usage_in_cores_and_bytes() {
        let guests = recording!("samples-running-after-burn/cluster-resources-vm.json");
        let web = &guests[0];
        assert_eq!((web.vmid.get(), web.status.as_str()), (101, "running"));
        assert_eq!(web.cpu_used(), Some(0.07334672980657));
        let db = &guests[1];
        assert_eq!(db.cpu_used(), Some(0.0495586012206554 * 2.0));
        assert_eq!(db.memory_used(), Some(944_660_480));
    }

    #[test]
    fn the_first_sample_of_a_running_vm_is_unknown_and_not_idleness() {
        let guests = recording!("samples-base/cluster-resources-vm.json");
        assert_eq!((guests[0].status.as_str(), guests[0].cpu), ("running", Some(0.0)));
        assert_eq!(guests[0].cpu_used(), None);
    }

    #[test]
    fn a_vm_of_a_node_that_does_not_report_has_no_numbers() {
        let guests = recording!("50-resources-with-other-node.json");
        let there = guests.last().unwrap();
        assert_eq!(there.status, "unknown");
        assert_eq!((there.cpu_used(), there.memory_used()), (None, None));
    }

    #[test]
    fn numbers_in_quotes_are_numbers_and_other_text_is_an_error() {
        let entry = |field: &str| {
            format!(r#"[{{"vmid":101,"node":"a","type":"lxc","status":"running",{field}}}]"#)
        };
        let read = |field: &str| parse(&entry(field));
        assert_eq!(read(r#""maxcpu":"2","new":{"x":[]}"#).unwrap()[0].maxcpu, Some(2.0));
        assert_eq!(read(r#""maxcpu":1.5"#).unwrap()[0].maxcpu, Some(1.5));
        assert_eq!(read(r#""mem":null"#).unwrap()[0].mem, None);
        for bad in [r#""cpu":"NaN""#, r#""mem":-1"#, r#""mem":[]"#] {
            assert!(read(bad).is_err(), "{bad}");
        }
        assert!(parse("update VM 101: -vcpus 1\n[]").is_err());
        assert!(parse("[] trailing").is_err());
    }

    #[test]
    fn a_hostile_status_is_cleaned() {
        let text = r#"[{"vmid":101,"node":"a","type":"qemu","status":"run\u001bning"}]"#;
        let guest = &parse(text).unwrap()[0];
        assert_eq!(guest.status, "run?ning");
    }

    #[tokio::test]
    async fn output_that_is_no_list_is_an_error_of_the_command() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pvesh().parent().unwrap()).unwrap();
        std::os::unix::fs::symlink("/bin/echo", layout.pvesh()).unwrap();
        let pvesh = Pvesh::new(&layout, CommandLimits::default());
        let error = pvesh.cluster_resources().await.unwrap_err();
        assert_eq!(error.command, "pvesh get /cluster/resources --type vm --output-format json");
        assert!(matches!(error.cause, Cause::BadOutput(_)), "{error}");
    }
}
