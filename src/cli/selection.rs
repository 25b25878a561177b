//! The guests that a command works on: by VMID, range, name, pool or tag, or all of the node.

mod words;

use std::collections::BTreeMap;

use super::{Failure, etc_pve, other_nodes, read_active_settings};
use vm_autoscale_config::{Scalar, Tag};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, NodeName, VmId, VmPattern};
use vm_autoscale_options::VmConfig;
use vm_autoscale_present::unknown_guest;
use vm_autoscale_pve::{Datacenter, VmList, node_name, pmxcfs};
use vm_autoscale_report::read_datacenter;
use words::Guests;

/// The arguments that select guests. They add up, as the entries of `select.vms` do.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub(super) struct Selection {
    #[command(flatten)]
    pub(super) guests: Guests,
    /// The guests of this resource pool and of the pools below it
    #[arg(long, value_name = "POOL", value_parser = read_pool)]
    pool: Vec<VmPattern>,
    /// The guests with this tag
    #[arg(long, value_name = "TAG", value_parser = read_tag)]
    tag: Vec<VmPattern>,
    /// All guests of this node
    #[arg(long, conflicts_with_all = ["guests", "pool", "tag"])]
    pub(super) all: bool,
}

/// A guest of the cluster.
#[derive(Debug, Clone)]
pub(super) struct SelectedGuest {
    pub(super) id: VmId,
    pub(super) kind: GuestKind,
    pub(super) node: NodeName,
    /// Empty if the guest has no name, or if its configuration cannot be read.
    pub(super) name: String,
}

/// The guests that a [`Selection`] names, by VMID.
#[derive(Debug, Default)]
pub(super) struct Selected {
    pub(super) here: Vec<SelectedGuest>,
    pub(super) elsewhere: Vec<SelectedGuest>,
    /// The arguments that match no guest of the cluster.
    pub(super) unmatched: Vec<VmPattern>,
    /// The guests whose name and tags the selection needs, and why these cannot be read.
    pub(super) unreadable: BTreeMap<VmId, String>,
}

impl Selection {
    /// The rule for a command that must be told its guests.
    pub(super) fn required() -> clap::ArgGroup {
        clap::ArgGroup::new("selection")
            .args(["guests", "pool", "tag", "all"])
            .multiple(true)
            .required(true)
    }

    /// Whether all guests of the node are selected, by `--all` or because no guest is named.
    pub(super) fn is_whole_node(&self) -> bool {
        self.all || self.patterns().next().is_none()
    }

    /// The VMID, if the selection is nothing but one VMID. The JSON output then describes that guest, not a list.
    pub(super) fn single(&self) -> Option<VmId> {
        let mut patterns = self.patterns();
        match (patterns.next(), patterns.next()) {
            (Some(only), None) => only.single_id(),
            _ => None,
        }
    }

    /// The arguments other than `--all`.
    pub(super) fn patterns(&self) -> impl Iterator<Item = &VmPattern> {
        self.guests.iter().chain(&self.pool).chain(&self.tag)
    }

    /// Whether the admin has named `guest` itself, by its VMID or its whole name. Another node passes a pool or a tag on as
    /// VMIDs, so only a single VMID counts in its command.
    pub(super) fn names(&self, guest: &SelectedGuest) -> bool {
        if other_nodes::is_relayed() {
            return self.single() == Some(guest.id);
        }
        self.patterns().any(|pattern| match pattern {
            VmPattern::Name(name) => name.eq_ignore_ascii_case(&guest.name),
            other => other.single_id() == Some(guest.id),
        })
    }

    /// As [`Self::resolve`], for a command that changes guests. It leaves out the excluded guests of this node, unless they
    /// are named: the command then refuses them with the reason.
    pub(super) fn resolve_for_change(&self, layout: &Layout) -> Result<Selected, Failure> {
        let mut selected = self.resolve(layout)?;
        let selection = self.clone();
        let root = layout.clone();
        let without_excluded = move || {
            let ids: Vec<_> = selected.here.iter().map(|guest| guest.id).collect();
            // The command itself reports the files that cannot be read.
            if let Ok(settings) = read_active_settings(&root)
                && let Ok(datacenter) = read_datacenter(&root, &ids)
            {
                selected.here.retain(|guest| {
                    let text = pmxcfs::read_vm_config(&root, &guest.node, guest.id);
                    let config = VmConfig::parse(&text.ok().flatten().unwrap_or_default());
                    let candidate = datacenter.candidate(guest.id, &config);
                    selection.names(guest) || settings.exclusion(&candidate).is_none()
                });
            }
            selected
        };
        Ok(etc_pve::read_with_deadline(layout, without_excluded)?)
    }

    /// Looks the guests up in /etc/pve. Only its own VMID selects a template.
    pub(super) fn resolve(&self, layout: &Layout) -> Result<Selected, Failure> {
        etc_pve::check_answers(layout)?;
        let selection = self.clone();
        let layout = layout.clone();
        etc_pve::with_deadline(move || selection.read(&layout))?
    }

    fn read(&self, layout: &Layout) -> Result<Selected, Failure> {
        let this_node = node_name(layout)?;
        let list = VmList::read(layout)?;
        let by_pool = self.patterns().any(|p| matches!(p, VmPattern::Pool(_)));
        let datacenter = if by_pool { Datacenter::read(layout)? } else { Datacenter::default() };
        let by_config =
            self.patterns().any(|p| matches!(p, VmPattern::Name(_) | VmPattern::Tag(_)));
        let mut selected =
            Selected { unmatched: self.patterns().cloned().collect(), ..Selected::default() };
        for (id, listed) in list.valid_guests() {
            let is_here = listed.node == this_node;
            let by_place =
                is_here && self.is_whole_node() || self.patterns().any(|p| p.includes_id(id));
            if !(by_place || by_pool || by_config) {
                continue;
            }
            let text = pmxcfs::read_vm_config(layout, &listed.node, id);
            let config =
                VmConfig::parse(text.as_ref().ok().and_then(Option::as_deref).unwrap_or(""));
            if config.template && !self.patterns().any(|p| p.single_id() == Some(id)) {
                continue;
            }
            let candidate = datacenter.candidate(id, &config);
            if by_place || self.patterns().any(|p| p.matches(&candidate)) {
                selected.unmatched.retain(|p| !p.matches(&candidate));
                let guests = if is_here { &mut selected.here } else { &mut selected.elsewhere };
                guests.push(SelectedGuest {
                    id,
                    kind: listed.kind.unwrap_or_default(),
                    node: listed.node.clone(),
                    name: config.name.to_string(),
                });
            } else if by_config && let Err(why) = text {
                selected.unreadable.insert(id, why.to_string());
            }
        }
        Ok(selected)
    }
}

impl Selected {
    /// One sentence for each part of the selection that a command on this node cannot serve.
    pub(super) fn not_here(&self) -> Vec<String> {
        let unmatched = self.unmatched.iter().map(|pattern| match pattern.single_id() {
            Some(id) => unknown_guest(id),
            None => format!(
                "no guest of this cluster matches {pattern}; `qm list` and `pct list` show those of this node"
            ),
        });
        let elsewhere = self
            .elsewhere
            .iter()
            .map(|guest| format!("{guest} is on node {}: run the command there", guest.node));
        let unreadable = self.unreadable.iter().map(|(id, why)| {
            format!("guest {id} is left out, since its name and tags are unknown: {why}")
        });
        unmatched.chain(elsewhere).chain(unreadable).collect()
    }
}

impl std::fmt::Display for SelectedGuest {
    /// `VM 105 (nextcloud)`, or `CT 200` without a name.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.name.as_str() {
            "" => write!(f, "{} {}", self.kind, self.id),
            name => write!(f, "{} {} ({name})", self.kind, self.id),
        }
    }
}

/// Reads a VMID, a range, a name, or an entry in the notation of `select.vms`.
pub(super) fn read_guest(text: &str) -> Result<VmPattern, String> {
    let expected = "expected a VMID such as 101, a range such as 101-199, or the name of a guest";
    let read = |text: &str| VmPattern::read(text).map_err(|why| why.unwrap_or(expected.to_owned()));
    let text = text.trim();
    if text.bytes().all(|b| b.is_ascii_digit()) {
        let id = text.parse::<VmId>().map_err(|why| why.to_string())?;
        Ok(id.into())
    } else if text.contains(':') || text.bytes().all(|b| b.is_ascii_digit() || b == b'-') {
        read(text)
    } else {
        read(&format!("name:{text}"))
    }
}

fn read_pool(text: &str) -> Result<VmPattern, &'static str> {
    VmPattern::read(&format!("pool:{text}")).map_err(|_| "expected the name of a resource pool")
}

fn read_tag(text: &str) -> Result<VmPattern, String> {
    VmPattern::read(&format!("tag:{text}")).map_err(|_| format!("expected {}", Tag::expected()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_vmid_or_its_whole_name_names_a_guest() {
        let guest = SelectedGuest {
            id: "200".parse().unwrap(),
            kind: GuestKind::Lxc,
            node: "pve1".parse().unwrap(),
            name: "notes".to_owned(),
        };
        let names = |word| {
            let guests = Guests(vec![read_guest(word).unwrap()]);
            Selection { guests, ..Selection::default() }.names(&guest)
        };
        assert_eq!(["200", "Notes"].map(names), [true; 2]);
        assert_eq!(["200-299", "no*", "pool:lab", "tag:notes"].map(names), [false; 4]);
        assert!(!Selection::default().names(&guest));
    }

    #[test]
    fn a_word_is_a_name_unless_it_has_the_form_of_a_number_or_a_range() {
        for (word, read) in [
            ("101", "101"),
            ("101-199", "101-199"),
            ("web-01", "name:web-01"),
            ("3cx", "name:3cx"),
            ("name:2024", "name:2024"),
            ("pool:prod", "pool:prod"),
        ] {
            assert_eq!(read_guest(word).unwrap().show(), read);
        }
        for wrong in ["", "99", "101-", "1-5", "a\u{1b}[2J", "pools:x"] {
            assert!(read_guest(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(read_guest("199-101").unwrap_err(), "write 101-199");
    }
}
