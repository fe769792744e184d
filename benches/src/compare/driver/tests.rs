use super::*;

/// A report as printed by the Java client.
const FIGURES: &str = r#"{"client":"kafka-clients 4.1.1","on":[["acks","-1"],["linger.ms","5"]],"seconds":3.000000,"records":600,"failed":0,"missing":0,"error":"","ack":{"count":600,"p50_ns":167641,"p99_ns":470286,"p999_ns":499122,"max_ns":499122},"end_to_end":null}"#;

fn sample_report() -> DriverReport {
    match Line::parse(FIGURES).expect("well-formed") {
        Line::Report(report) => *report,
        other => panic!("{other:?}"),
    }
}

#[test]
fn output_lines_are_classified() {
    assert_eq!(Line::parse("measuring\n").expect("a mark"), Line::Begin);
    assert_eq!(Line::parse("measured").expect("a mark"), Line::End);
    assert_eq!(Line::parse("SLF4J: no binding").expect("a remark"), Line::Other);
    assert!(Line::parse("{\"client\":").is_err(), "truncated report");
}

#[test]
fn client_report_is_parsed() {
    let report = sample_report();
    assert_eq!((report.records, report.ack.p99_ns, report.end_to_end), (600, 470_286, None));
    assert_eq!(report.on[1], ("linger.ms".to_owned(), "5".to_owned()));
    report.check("java").expect("all is well");
    let way = r#""end_to_end":{"count":9,"p50_ns":1,"p99_ns":2,"p999_ns":3,"max_ns":4}"#;
    let Line::Report(report) =
        Line::parse(&FIGURES.replace(r#""end_to_end":null"#, way)).expect("well-formed")
    else {
        panic!("no figures")
    };
    assert_eq!(report.end_to_end, Some(Latencies { count: 9, p50_ns: 1, p99_ns: 2, p999_ns: 3 }));
}

#[test]
fn failed_or_missing_records_fail_the_comparison() {
    let failed = DriverReport { failed: 2, error: "disk full".into(), ..sample_report() };
    assert_eq!(
        failed.check("java").expect_err("it failed").to_string(),
        "2 records of java failed, the last with: disk full"
    );
    assert!(DriverReport { missing: 1, ..sample_report() }.check("java").is_err());
    assert!(DriverReport { records: 0, ..sample_report() }.check("java").is_err());
}

#[test]
fn linger_argument_is_passed_only_when_set() {
    let load = Load {
        topic: Topic { name: "t".into(), partitions: 3 },
        rate: None,
        linger: None,
        record_bytes: 10,
        values: "values".into(),
        warm_up: Duration::from_secs(1),
        duration: Duration::from_millis(2500),
        cpus: Vec::new(),
    };
    assert_eq!(
        load.args(),
        [
            "topic=t",
            "partitions=3",
            "rate=0",
            "record-size=10",
            "warm-up-ms=1000",
            "measure-ms=2500"
        ]
    );
    let paced = Load { rate: Some(500), linger: Some(Duration::ZERO), ..load };
    assert!(
        paced.args().contains(&"rate=500".to_owned())
            && paced.args().contains(&"linger-ms=0".to_owned())
    );
}
