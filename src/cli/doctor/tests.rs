use super::*;

#[test]
fn tags_and_names_in_the_list_of_vms_are_reported_as_those_of_the_opt_in() {
    let mut settings = Settings::default();
    settings.select.vms = vec![
        VmPattern::Tag("prod".to_owned()),
        VmPattern::Name("web-*".to_owned()),
    ];
    let datacenter = Datacenter::default();
    let open = tag_opt_in_hint(&settings, &datacenter).unwrap().unwrap();
    assert!(open.contains("autoscale, prod;"), "{open}");
    settings.select.trust_tags = TrustTags::Registered;
    let unusable = tag_opt_in_hint(&settings, &datacenter).unwrap_err();
    assert!(unusable.contains("autoscale, prod;"), "{unusable}");
    assert!(name_opt_in_hint(&settings).unwrap().ends_with("name:web-*"));
    assert_eq!(name_opt_in_hint(&Settings::default()), None);
}
