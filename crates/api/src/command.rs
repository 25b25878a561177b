//! The commands of the API and the fields of their request bodies.

use std::time::Duration;

use super::answer::ApiProblem;
use super::fields::Fields;
use vm_autoscale_model::{Amount, Command, ExpectedChange, PauseScope, Resource, VmId};

/// A command whose fields are not yet read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandKind {
    Pause(PauseScope),
    Resume(PauseScope),
    Reload,
    Configure,
    Apply(VmId),
    Manage(VmId),
    Prepare(VmId),
    Release(VmId),
    CancelRelease(VmId),
    ReleaseInCluster,
    Hint(VmId),
    Withdraw(VmId),
    Limit(VmId),
    Unlimit(VmId),
}

impl CommandKind {
    /// Reads the fields in `body` and returns the command.
    ///
    /// # Errors
    /// The body is not a JSON object, or has an unknown field or an invalid value.
    pub(super) fn read(self, body: &[u8]) -> Result<Command, ApiProblem> {
        let mut fields = Fields::parse(body, self.fields())?;
        Ok(match self {
            Self::Pause(scope) => Command::Pause {
                scope,
                reason: fields.take_optional("reason")?.unwrap_or_default(),
            },
            Self::Resume(scope) => Command::Resume { scope },
            Self::Reload => Command::Reload,
            Self::Configure => Command::Configure {
                text: fields.required("text")?,
                digest: fields.take_optional("digest")?,
            },
            Self::Apply(vmid) => Command::Apply {
                vmid,
                resource: fields.take_optional::<Resource>("resource")?,
                expect: fields
                    .take_optional::<Vec<ExpectedChange>>("expect")?
                    .unwrap_or_default(),
            },
            Self::Manage(vmid) => Command::Manage {
                vmid,
                profile: fields.take_optional("profile")?,
            },
            Self::Prepare(vmid) => Command::Prepare {
                vmid,
                dry_run: fields.take_optional("dry_run")?.unwrap_or(false),
            },
            Self::Release(vmid) => Command::Release { vmid },
            Self::CancelRelease(vmid) => Command::CancelRelease { vmid },
            Self::ReleaseInCluster => Command::OrderRelease {
                vmid: fields.required("vmid")?,
            },
            Self::Hint(vmid) => hint(vmid, &mut fields)?,
            Self::Withdraw(vmid) => Command::Withdraw {
                vmid,
                resource: fields.take_optional("resource")?,
                name: fields.take_optional("name")?,
                by: fields.take_optional("by")?,
            },
            Self::Limit(vmid) => limit(vmid, &mut fields)?,
            Self::Unlimit(vmid) => Command::Unlimit {
                vmid,
                resource: fields.take_optional("resource")?,
            },
        })
    }

    /// The permitted fields of the body.
    fn fields(self) -> &'static [&'static str] {
        match self {
            Self::Pause(_) => &["reason"],
            Self::Configure => &["text", "digest"],
            Self::Apply(_) => &["resource", "expect"],
            Self::Manage(_) => &["profile"],
            Self::Prepare(_) => &["dry_run"],
            Self::ReleaseInCluster => &["vmid"],
            Self::Hint(_) => &["cpu", "memory", "for", "reason", "name"],
            Self::Withdraw(_) => &["resource", "name", "by"],
            Self::Limit(_) => &["cpu", "memory", "until"],
            Self::Unlimit(_) => &["resource"],
            Self::Resume(_) | Self::Reload | Self::Release(_) | Self::CancelRelease(_) => &[],
        }
    }
}

/// Reads a hint for `vmid` from `fields`.
fn hint(vmid: VmId, fields: &mut Fields) -> Result<Command, ApiProblem> {
    let cpu = fields.take_optional("cpu")?.map(Amount::Cpu);
    let memory = fields.take_optional("memory")?.map(Amount::Memory);
    let at_least: Vec<Amount> = cpu.into_iter().chain(memory).collect();
    if at_least.is_empty() {
        let why = "a hint needs the cores (cpu) or the MiB (memory) that the VM will need";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    Ok(Command::Hint {
        vmid,
        at_least,
        lasts: Duration::from_secs(fields.required("for")?),
        reason: fields.take_optional("reason")?.unwrap_or_default(),
        name: fields.take_optional("name")?.unwrap_or_default(),
    })
}

/// Reads the limits for `vmid` from `fields`.
fn limit(vmid: VmId, fields: &mut Fields) -> Result<Command, ApiProblem> {
    let (cpu, memory) = (
        fields.take_optional("cpu")?,
        fields.take_optional("memory")?,
    );
    if cpu.is_none() && memory.is_none() {
        let why = "the request needs limits for cpu (cores) or memory (MiB)";
        return Err(ApiProblem::field("cpu", why.to_owned()));
    }
    Ok(Command::Limit {
        vmid,
        cpu,
        memory,
        until: fields.take_optional("until")?,
    })
}

#[cfg(test)]
mod tests {
    use super::super::answer::ProblemCode;
    use super::*;

    fn id(vm: u32) -> VmId {
        vm.try_into().unwrap()
    }

    #[test]
    fn an_unknown_field_is_refused_with_the_nearest_name() {
        let problem = CommandKind::Apply(id(101))
            .read(br#"{"resorce": "cpu"}"#)
            .unwrap_err();
        assert_eq!(problem.code, ProblemCode::BadRequest);
        assert_eq!(
            problem.errors["resorce"],
            "unknown; the nearest known field is \"resource\""
        );
        let problem = CommandKind::Reload.read(br#"{"now": true}"#).unwrap_err();
        assert!(problem.message.contains("has no fields"), "{problem}");
    }

    #[test]
    fn fields_have_their_types_and_an_empty_body_has_none() {
        let read = |body: &str| CommandKind::Prepare(id(101)).read(body.as_bytes());
        let prepare = |dry_run| Command::Prepare {
            vmid: id(101),
            dry_run,
        };
        assert_eq!(read(""), Ok(prepare(false)));
        assert_eq!(read(" {\"dry_run\": true}\n"), Ok(prepare(true)));
        for body in ["[]", "{", "{\"dry_run\": 1}", "{\"dry_run\": \"yes\"}"] {
            assert_eq!(
                read(body).unwrap_err().code,
                ProblemCode::BadRequest,
                "{body}"
            );
        }
    }
}
