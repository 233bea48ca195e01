use super::{Condition, Quantity, definitions, set_condition};

#[test]
fn a_size_is_read_as_kubernetes_reads_it() {
    for (text, bytes) in [
        ("10Gi", 10 << 30),
        ("1.5Gi", 3 << 29),
        ("1G", 1_000_000_000),
        ("0.1Ki", 103),
        ("+5", 5),
        ("12e3", 12_000),
        ("1E3", 1_000),
        ("1E", 1_000_000_000_000_000_000),
        ("7Ei", 7 << 60),
        (".5Ki", 512),
    ] {
        assert_eq!(Quantity::from(text).bytes(), Some(bytes), "{text}");
    }
    for text in ["", "-1", "Gi", "10GB", "1 Gi", "8Ei", "1e99", "ten", ".", "1.2.3"] {
        assert_eq!(Quantity::from(text).bytes(), None, "{text}");
    }
    for text in ["100m", "-1", "+0.5", "1.5Gi", "12e3", "1E-2", "3E", "250u"] {
        assert!(Quantity::from(text).is_valid(), "{text}");
    }
    for text in ["", "much", "1K", "10GB", "1 Gi", "1.2.3", ".", "e3", "1e", "--1"] {
        assert!(!Quantity::from(text).is_valid(), "{text}");
    }
    let number: Quantity = serde_json::from_str("1073741824").expect("a number");
    assert_eq!(number.bytes(), Some(1 << 30));
    assert_eq!(serde_json::to_string(&number).expect("written"), "1073741824");
}

#[test]
fn a_condition_keeps_its_time_until_its_status_changes() {
    let at = |status: &str, time: &str| Condition {
        r#type: "Ready".into(),
        status: status.into(),
        reason: "A".into(),
        message: time.into(),
        last_transition_time: time.into(),
    };
    let mut all = Vec::new();
    set_condition(&mut all, at("False", "1"));
    set_condition(&mut all, at("False", "2"));
    assert_eq!((all.len(), all[0].last_transition_time.as_str(), all[0].message.as_str()), (1, "1", "2"));
    set_condition(&mut all, at("True", "3"));
    assert_eq!(all[0].last_transition_time, "3");
}

#[test]
fn the_definitions_can_be_applied_with_kubectl() {
    for definition in definitions() {
        let text = serde_json::to_string(&definition).expect("written");
        // `kubectl apply` keeps a copy in an annotation, which has room for 256 KiB.
        assert!(text.len() < 48 << 10, "{} bytes", text.len());
        // An unsigned format makes an API server warn, and an enum with null refuse what is right.
        assert!(!text.contains("\"uint"), "{text}");
        assert!(!text.contains(",null") && !text.contains("[null"), "{text}");
        // They are paragraphs for `kubectl explain`, which breaks lines itself.
        assert!(!text.contains("\\n"), "{text}");
    }
}

/// Kubernetes serves the resources, so nothing adds exact forms to them on the way out.
#[test]
fn each_64_bit_integer_in_a_status_is_small_or_has_an_exact_form() {
    /// Counters that start at 0 or 1, 32-bit IDs, and amounts.
    const SMALL: [&str; 11] = [
        "behind",
        "capacityBytes",
        "clockSkewSeconds",
        "conflicts",
        "epoch",
        "id",
        "keyVersion",
        "metadataPartitions",
        "observedGeneration",
        "set",
        "volumeID",
    ];
    fn check(schema: &serde_json::Value) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let is_exact = schema["properties"][format!("{name}Exact")]["type"] == "string";
            assert!(
                field["format"] != "int64" || is_exact || SMALL.contains(&name.as_str()),
                "add the string {name}Exact, or list {name} here if it stays below 2^53"
            );
            check(field);
            check(&field["items"]);
        }
    }
    for definition in definitions().map(|definition| serde_json::json!(definition)) {
        check(&definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]);
    }
}
