//! The settings that users make for a guest: hints, and limits within the range that the administrator allows.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, AdminLimits, Amount, Chosen, Cores, Hint, KEY_LIFETIME, Mib, Moment, RequestKey,
    VmSettings,
};

/// A range of sizes. Both ends belong to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "Span_{T}")]
pub struct Span<T> {
    pub least: T,
    pub most: T,
}

/// The ranges in which users can set the limits of one resource; `None` permits no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "AllowedLimits_{T}")]
pub struct AllowedLimits<T> {
    pub min: Option<Span<T>>,
    pub max: Option<Span<T>>,
}

impl<T> Default for AllowedLimits<T> {
    fn default() -> Self {
        Self { min: None, max: None }
    }
}

/// The ranges in which users can set limits for a guest.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Allow {
    /// In cores.
    pub cpu: AllowedLimits<Cores>,
    /// In MiB.
    pub memory: AllowedLimits<Mib>,
}

impl Allow {
    /// Whether users can set no limit.
    pub fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

/// The limits that a user requests; `None` keeps the limit of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RequestedLimits_{T}")]
pub struct RequestedLimits<T> {
    pub min: Option<T>,
    pub max: Option<T>,
}

/// The limits that a user set for one resource of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "UserLimit_{T}")]
pub struct UserLimit<T> {
    /// The minimum; `None` means the minimum of the configuration.
    pub min: Option<T>,
    /// The maximum; `None` means the maximum of the configuration.
    pub max: Option<T>,
    /// The end of the limits; `None` if they have no end.
    pub until: Option<Moment>,
    /// The user that set them.
    pub by: Actor,
}

/// The limits that users set for a guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct UserLimits {
    /// In cores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<UserLimit<Cores>>,
    /// In MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<UserLimit<Mib>>,
    /// The limits from `manage`. They need no permission in the profile, and the two above override them.
    #[serde(default, skip_serializing_if = "AdminLimits::is_empty")]
    pub admin: AdminLimits,
    /// How `manage` has chosen the guest, if its tag does not show that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<Chosen>,
    /// Whether the agent keeps the guest prepared as with `prepare: true`, because it is the clone of a template with percentages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prepare: bool,
}

/// All settings that users made for one guest. They survive a restart of the agent and move with the guest to another
/// node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct UserSettings {
    /// The UUID of the guest, which distinguishes it from a later one with the same number; `None` if it has none.
    pub uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The hints. Some can have ended.
    #[serde(default)]
    pub hints: Vec<Hint>,
    /// The limits. Some can have ended.
    #[serde(default)]
    pub limits: UserLimits,
    /// The requests for hints that had a key, oldest first, with their time. Some can be older than [`KEY_LIFETIME`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<(Moment, RequestKey)>,
}

impl<T: Ord + Copy> UserLimit<T> {
    fn has_ended(&self, now: Moment) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// The limits, moved into the ranges that the administrator allows now; `None` if no limit is allowed any more.
    fn allowed(&self, allow: &AllowedLimits<T>) -> Option<Self> {
        let within = |asked: Option<T>, allowed: Option<Span<T>>| {
            let (asked, Span { least, most }) = asked.zip(allowed)?;
            Some(asked.max(least).min(most))
        };
        let min = within(self.min, allow.min);
        let max = within(self.max, allow.max);
        let limit = Self { min, max, ..self.clone() };
        (min.is_some() || max.is_some()).then_some(limit)
    }
}

impl UserLimits {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        !self.has_values() && self.chosen.is_none() && !self.prepare
    }

    /// Whether a user or `manage` has set a limit or a method.
    pub fn has_values(&self) -> bool {
        self.cpu.is_some() || self.memory.is_some() || !self.admin.is_empty()
    }

    /// The limits that apply with the ranges `allow`.
    pub fn allowed(&self, allow: &Allow) -> Self {
        Self {
            admin: self.admin,
            chosen: self.chosen,
            prepare: self.prepare,
            cpu: self.cpu.as_ref().and_then(|cpu| cpu.allowed(&allow.cpu)),
            memory: self.memory.as_ref().and_then(|memory| memory.allowed(&allow.memory)),
        }
    }

    pub fn valid_at(&self, now: Moment) -> Self {
        Self {
            admin: self.admin,
            chosen: self.chosen,
            prepare: self.prepare,
            cpu: self.cpu.clone().filter(|limit| !limit.has_ended(now)),
            memory: self.memory.clone().filter(|limit| !limit.has_ended(now)),
        }
    }
}

impl UserSettings {
    pub fn valid_at(&self, now: Moment) -> Self {
        let mut valid = self.clone();
        valid.hints.retain(|hint| hint.until > now);
        valid.limits = self.limits.valid_at(now);
        valid.requests.retain(|(at, _)| now.since(*at) <= KEY_LIFETIME);
        valid
    }

    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.hints.is_empty() && self.limits.is_empty() && self.requests.is_empty()
    }
}

impl VmSettings {
    /// These settings with the limits of `manage`, which count as the admin's.
    pub fn with_admin_limits(&self, limits: AdminLimits) -> Cow<'_, Self> {
        let mut settings = Cow::Borrowed(self);
        if !limits.is_empty() {
            limits.apply(settings.to_mut());
        }
        settings
    }

    /// These settings with the limits that users set, as far as the administrator allows them. An open window of the
    /// schedule still has precedence.
    pub fn with_limits(&self, users: &UserLimits) -> Cow<'_, Self> {
        let UserLimits { cpu, memory, admin, chosen, .. } = users.allowed(&self.allow);
        let mut settings = self.with_admin_limits(admin);
        if self.chosen != Chosen::ByName
            && let Some(chosen) = chosen
        {
            settings.to_mut().chosen = chosen;
        }
        if let Some(limit) = cpu {
            let cpu = &mut settings.to_mut().cpu;
            cpu.min = limit.min.or(cpu.min);
            cpu.max = limit.max.or(cpu.max);
        }
        if let Some(limit) = memory {
            let memory = &mut settings.to_mut().memory;
            memory.min = limit.min.or(memory.min);
            memory.max = limit.max.or(memory.max);
        }
        settings
    }
}

impl<T: Copy + Into<Amount>> fmt::Display for UserLimit<T> {
    /// `at least 2 cores, at most 8 cores, until 2026-12-18 19:00:00`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = |word: &str, size: Option<T>| Some(format!("{word} {}", size?.into()));
        let until = self.until.map(|until| format!("until {until}"));
        let parts = [limit("at least", self.min), limit("at most", self.max), until];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

impl fmt::Display for UserLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpu = self.cpu.as_ref().map(ToString::to_string);
        let memory = self.memory.as_ref().map(ToString::to_string);
        let admin = (!self.admin.is_empty()).then(|| self.admin.to_string());
        let all: Vec<String> = admin.into_iter().chain(cpu).chain(memory).collect();
        if all.is_empty() {
            f.write_str("the limits of the configuration")
        } else {
            f.write_str(&all.join("; "))
        }
    }
}

impl From<Cores> for Amount {
    fn from(cores: Cores) -> Self {
        Self::Cpu(cores)
    }
}

impl From<Mib> for Amount {
    fn from(size: Mib) -> Self {
        Self::Memory(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment::from_millis(1_800_000_000_000);

    /// A profile with a maximum of 8 cores, which users can set between 4 and `most` cores.
    fn profile(most: u32) -> VmSettings {
        let mut settings = VmSettings::default();
        settings.cpu.max = Some(Cores::whole(8));
        settings.allow.cpu.max = Some(Span { least: Cores::whole(4), most: Cores::whole(most) });
        settings
    }

    fn asked(min: Option<u32>, max: Option<u32>) -> UserLimits {
        UserLimits {
            cpu: Some(UserLimit {
                min: min.map(Cores::whole),
                max: max.map(Cores::whole),
                until: None,
                by: Actor::Root,
            }),
            ..UserLimits::default()
        }
    }

    #[test]
    fn a_user_never_exceeds_the_range_that_the_administrator_allows_now() {
        let max = |most: u32, asked: UserLimits| {
            let settings = profile(most);
            let limited = settings.with_limits(&asked);
            (limited.cpu.min, limited.cpu.max.map(Cores::as_f64))
        };
        assert_eq!(max(16, asked(None, Some(12))), (None, Some(12.0)));
        assert_eq!(max(6, asked(None, Some(12))), (None, Some(6.0)), "narrowed");
        assert_eq!(max(16, asked(None, Some(1))), (None, Some(4.0)));
        assert_eq!(max(16, asked(Some(3), None)), (None, Some(8.0)), "a minimum is not allowed");
    }

    #[test]
    fn limits_end() {
        let mut limits = asked(None, Some(4));
        if let Some(limit) = &mut limits.cpu {
            limit.until = Some(NOW);
        }
        assert!(limits.valid_at(NOW).is_empty());
        assert!(!limits.valid_at(NOW - std::time::Duration::from_secs(1)).is_empty());
    }
}
