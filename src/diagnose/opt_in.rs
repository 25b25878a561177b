//! The checks of the tags and names that opt a guest in.

use vm_autoscale_model::{Settings, TrustTags, VmPattern};
use vm_autoscale_pve::Datacenter;

/// A hint about the people who can opt a VM in by a tag. An error names the tags that opt no VM in.
pub(super) fn tag_opt_in_hint(
    settings: &Settings,
    datacenter: &Datacenter,
) -> Result<Option<String>, String> {
    // Collect the tags that select a VM: the opt-in tags, their profile variants, and those in `select.vms`.
    let own = settings.select.tags.iter();
    let named = |tag: &String| {
        let profiles = settings.profiles.keys().filter(|name| *name != "default");
        let tags = profiles.map(|name| format!("{tag}-{name}"));
        tags.chain([tag.clone()]).collect::<Vec<_>>()
    };
    let listed = settings.select.vms.iter().filter_map(|entry| match entry {
        VmPattern::Tag(tag) => Some(tag.clone()),
        _ => None,
    });
    let open: Vec<String> = own
        .flat_map(named)
        .chain(listed)
        .filter(|tag| match settings.select.trust_tags {
            TrustTags::Any => datacenter.users_can_set(tag),
            TrustTags::Registered => !datacenter.is_registered(tag),
        })
        .collect();

    if open.is_empty() {
        return Ok(None);
    }
    let all = open.join(", ");
    let register = datacenter.register(&open);
    match settings.select.trust_tags {
        TrustTags::Any => Ok(Some(format!(
            "users with the right to edit a VM's options can opt the VM in with these tags: {all}; to reserve these tags for \
             admins of the datacenter: `{register}`"
        ))),
        TrustTags::Registered => Err(format!(
            "select.trust_tags is \"registered\", but these tags are not registered and opt no VM in: {all}; register them: \
             `{register}`"
        )),
    }
}

/// A hint about the people who can opt a VM in or out by its name.
pub(super) fn name_opt_in_hint(settings: &Settings) -> Option<String> {
    let entries = settings.select.vms.iter().chain(&settings.select.exclude);
    let names = entries.filter_map(|entry| match entry {
        VmPattern::Name(pattern) => Some(format!("name:{pattern}")),
        _ => None,
    });
    let names: Vec<String> = names.collect();
    (!names.is_empty()).then(|| {
        format!(
            "users with the right to edit a VM's options can rename the VM, and so opt it in or out where the configuration \
             selects by name: {}",
            names.join(", ")
        )
    })
}

/// The sentence about a tag that begins like an opt-in tag but names no profile, if one of `tags` does: it opts no VM in.
pub(crate) fn unknown_profile(settings: &Settings, tags: &[String]) -> Option<String> {
    Some(format!("{}; {}", tag_without_profile(settings, tags)?, profiles(settings)))
}

/// The names of all profiles.
pub(super) fn profiles(settings: &Settings) -> String {
    let names: Vec<&str> = settings.profiles.keys().map(String::as_str).collect();
    format!("profiles: {}", names.join(", "))
}

/// The part of [`unknown_profile`] that reveals nothing of the configuration.
pub(super) fn tag_without_profile(settings: &Settings, tags: &[String]) -> Option<String> {
    let begins = |tag: &String| {
        let mut own = settings.select.tags.iter();
        own.any(|own| tag.strip_prefix(own.as_str()).is_some_and(|rest| rest.starts_with('-')))
    };
    let is_unknown = |tag: &&String| begins(tag) && settings.profile_of_tag(tag).is_none();
    let tag = tags.iter().find(is_unknown)?;
    Some(format!("the tag {tag} names no profile and does not opt in"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_names_in_the_list_of_vms_are_reported_as_those_of_the_opt_in() {
        let mut settings = Settings::default();
        settings.select.vms =
            vec![VmPattern::Tag("prod".to_owned()), VmPattern::Name("web-*".to_owned())];
        let datacenter = Datacenter::default();
        let open = tag_opt_in_hint(&settings, &datacenter).unwrap().unwrap();
        assert!(open.contains("autoscale, prod;"), "{open}");
        settings.select.trust_tags = TrustTags::Registered;
        let unusable = tag_opt_in_hint(&settings, &datacenter).unwrap_err();
        assert!(unusable.contains("autoscale, prod;"), "{unusable}");
        assert!(name_opt_in_hint(&settings).unwrap().ends_with("name:web-*"));
        assert_eq!(name_opt_in_hint(&Settings::default()), None);
    }

    #[test]
    fn a_mistyped_profile_is_reported_and_other_tags_are_not() {
        let reported = |tag: &str| unknown_profile(&Settings::default(), &[tag.to_owned()]);
        assert_eq!(
            reported("autoscale-databse").as_deref(),
            Some(
                "the tag autoscale-databse names no profile and does not opt in; profiles: default"
            )
        );
        for other in ["web", "autoscale", "autoscale-default", "autoscaler"] {
            assert_eq!(reported(other), None, "{other}");
        }
    }
}
