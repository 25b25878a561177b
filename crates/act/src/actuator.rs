//! The interface between the executor and one kind of guest. Each kind implements it in its own file.

use std::time::Duration;

use vm_autoscale_model::{Amount, Change, Method, Mib, Outcome, OutcomeCause, Reading, VmId};
use vm_autoscale_options::VmConfig;

use super::guest::GuestReaction;
use super::judge::CommandResult;

/// Changes and reads the sizes of one kind of guest.
pub(super) trait Actuator {
    /// The state of the guest before a change that is needed to judge its effect.
    type Before;

    /// Reads the present position of `method`.
    async fn read(&self, guest: VmId, method: Method) -> Reading<Amount>;

    /// Makes the configuration consistent with the running guest before a change.
    ///
    /// # Errors
    /// The guest must not be changed. The outcome is a refusal if the configuration and the guest still differ, so that
    /// the change would have a wrong effect. The change is skipped if it is unknown whether they differ.
    async fn reconcile(&self, change: &Change, config: &VmConfig) -> Result<(), Outcome>;

    /// Reads the state of the guest before `change`.
    async fn read_before_change(&self, change: &Change) -> Self::Before;

    /// Makes `change`. The result is only the result of the command; the caller must read the value back.
    async fn set(&self, change: &Change, config: &VmConfig) -> CommandResult;

    /// Gives the running guest the memory `size` without a command. `config` is its configuration, if that is at hand.
    fn raise(
        &self,
        guest: VmId,
        size: Mib,
        config: Option<&VmConfig>,
    ) -> impl Future<Output = Result<(), OutcomeCause>> + Send;

    /// Corrects the result `ran` of [`Self::set`] by the configurations `before` and `after` the command.
    fn confirm(
        &self,
        change: &Change,
        ran: CommandResult,
        before: &VmConfig,
        after: &VmConfig,
    ) -> CommandResult;

    /// The time that a value may take to settle after the command returned.
    fn settle_time(&self, method: Method) -> Duration;

    /// Whether the guest uses the resources that it got by `change`.
    async fn guest_reaction(&self, change: &Change, before: &Self::Before) -> GuestReaction;
}
