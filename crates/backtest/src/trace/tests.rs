use jiff::tz::TimeZone;

use super::*;
use vm_autoscale_model::Resource;

const OWN: &str = "# step_s=60 max_cores=16 max_memory_mib=32768\n\
    time_s,cpu_cores,memory_mib\n0,0.988,27346\n60,2.370,29309\n";
const FOUR_CORES: &str =
    "# step_s=60 max_cores=4 max_memory_mib=8192\ntime_s,cpu_cores,memory_mib\n";
/// 2026-12-31 13:00 UTC.
const NOON_S: i64 = 1_798_722_000;

macro_rules! sample {
    ($name:literal) => {
        include_str!(concat!("../../../../tests/data/fuzz/trace/", $name))
    };
}

fn utc() -> Options {
    Options { time_zone: Some(TimeZone::UTC), ..Options::default() }
}

/// The options for a guest with 4 cores and 8 GiB.
fn sized() -> Options {
    Options { max_cores: Some(Cores::whole(4)), max_memory: Some(Mib::gib(8)), ..utc() }
}

fn in_units(cpu: &str, memory: &str) -> Options {
    Options {
        cpu_unit: Unit::named(Resource::Cpu, cpu),
        memory_unit: Unit::named(Resource::Memory, memory),
        ..sized()
    }
}

fn name(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn read(text: &str, options: &Options) -> (Trace, Vec<String>) {
    Trace::read("web", text.as_bytes(), options).unwrap_or_else(|why| panic!("{why}\n{text}"))
}

fn fault(text: &str, options: &Options) -> String {
    Trace::read("web", text.as_bytes(), options).unwrap_err().to_string()
}

/// The start and the end in seconds, and the need.
fn pieces(demand: &Demand) -> Vec<(i64, i64, f64)> {
    let piece =
        |piece: Piece| (piece.start / 1000, piece.end / 1000, (piece.value * 1e6).round() / 1e6);
    demand.pieces().map(piece).collect()
}

#[test]
fn a_trace_is_read_as_it_is_written_and_needs_no_note() {
    let (trace, notes) = read(OWN, &Options::default());
    assert_eq!((trace.max_cores, trace.max_memory), (Cores::whole(16), Some(Mib(32768))));
    assert_eq!(pieces(&trace.cpu), [(0, 60, 0.988), (60, 120, 2.370)]);
    assert_eq!(trace.memory.unwrap().peak(), 29309.0);
    assert_eq!(notes, [""; 0]);
}

#[test]
fn memory_may_be_absent() {
    let (trace, notes) =
        read("# step_s=300 max_cores=2\r\ntime_s,cpu_cores\r\n0,0.5\r\n\r\n", &utc());
    assert_eq!((trace.max_memory, trace.memory, notes.len()), (None, None, 0));
    assert_eq!(trace.cpu.end(), 300_000);
}

#[test]
fn the_largest_vm_there_can_be_is_taken() {
    let text =
        "# step_s=60 max_cores=4096 max_memory_mib=4194304\ntime_s,cpu_cores,memory_mib\n0,1,1\n";
    assert_eq!(read(text, &utc()).0.max_memory, Some(Mib::gib(4096)));
}

#[test]
fn the_forms_of_spreadsheets_give_the_same_trace() {
    let (preamble, table) = OWN.split_once('\n').unwrap();
    let tables = [
        "time_s;cpu_cores;memory_mib\n0;0,988;27346\n60;2,370;29309\n",
        "time_s;cpu_cores;memory_mib\n0;0,988;27.346\n60;2,370;29.309\n",
        "time_s;cpu_cores;memory_mib\n0;0,988;27\u{a0}346\n60;2,370;29'309\n",
        "time_s;cpu_cores;memory_mib\n60;2,370;29.309\n0;0,988;27.346\n",
        "time_s,cpu_cores,memory_mib\n0,0.988,\"27,346\"\n60,2.370,\"29,309.0\"\n",
        "time_s,cpu_cores,memory_mib\n0,\"0,988\",27346\n60,\"2,370\",29309\n",
        "time_s\tcpu_cores\tmemory_mib\n0\t9.88E-01\t27346\n60\t2.370\t29309",
        "time_s  cpu_cores  memory_mib\n0  0.988  27346\n60 2.370 29309\n",
        "| time_s | cpu_cores | memory_mib |\n|---|---|---|\n| 0 | 0.988 | 27346 |\n| 60 | 2.370 | 29309 |\n",
        "\"time_s\", \"cpu_cores\", \"memory_mib\"\n\"0\", \"0.988\", \"27346\"\n60, 2.370, 29309\n",
        "Memory MiB,CPU (cores),Time [s],\n27346,0.988,0,\n,,,\n  \n29309,2.370,60,\n,,,\n",
        "Time S,Cpu Cores,Memory (Mi B)\n0,0.988,27346\n60,2.370,29309\n",
        "timeSeconds,cpuCores,memoryMiB\n0,0.988,27346\n60,2.370,29309\n",
        "time_s,CPU model,cpu_cores,memory_mib,Remarks\n0,Zen,0.988,27346,\"a,\nb\"\n60,Zen,2.370,29309\n",
        "CPU over time,,\nDate,2026-12-31,\n# time, CPU and memory\n,,\ntime_s,cpu_cores,memory_mib\ns,-,-\n0,0.988,27346\n# 1 h\n60,2.370,29309\n",
        "time_s,cpu_cores,memory_mib\n0 s,988m,27346 MiB\n1 min,2.370 cores,29309Mi\n",
        "time_s,cpu_cores,memory_mib\n0,0.988,27346\ntime_s,cpu_cores,memory_mib\n0,0.988,27346\n60,2.370,29309\n",
    ];
    let files = tables.map(|table| format!("{preamble}\n{table}")).into_iter().chain([
        format!("\u{feff}{OWN}"),
        format!("sep=,\n{preamble},,\n{table}"),
        format!("\"{preamble}\",\"\",\"\"\n{table}"),
        format!("```csv\n{OWN}```\n"),
        OWN.replace('\n', "\r"),
        OWN.to_uppercase(),
    ]);
    for file in files {
        assert_eq!(read(&file, &Options::default()), read(OWN, &Options::default()), "{file}");
    }
}

#[test]
fn the_encodings_of_windows_give_the_same_trace() {
    let text = OWN.replace("27346", "27\u{a0}346");
    let marked = format!("\u{feff}{text}");
    for bytes in [
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into_bytes(),
    ] {
        assert_eq!(Trace::read("web", bytes, &utc()), Ok(read(OWN, &utc())));
    }
    let latin_1 = Vec::from_iter(text.chars().map(|c| c as u8));
    assert_eq!(Trace::read("web", latin_1, &utc()), Err(TraceError::NotText));
}

#[test]
fn the_exports_of_other_tools_give_the_same_need_and_keep_their_interruption() {
    let by_item = Options {
        cpu_column: name("42"),
        memory_column: name("43"),
        ..in_units("percent", "bytes")
    };
    let by_number = Options {
        time_column: name("1"),
        cpu_column: name("3"),
        memory_column: name("2"),
        ..in_units("cores", "GiB")
    };
    let memory_only = Options { max_cores: None, ..sized() };
    let unformatted = "\"Time\",\"cpu_cores\",\"memory_bytes\"\n1798722000000,1,536870912\n1798722060000,2,2147483648\n1798722180000,0.5,1610612736\n";
    let series_as_rows = "Series;Time;Value\ncpu %;2026-12-31T14:00:00+01:00;25\ncpu %;2026-12-31T14:01:00+01:00;50\n\
        cpu %;2026-12-31T14:02:00+01:00;null\ncpu %;2026-12-31T14:03:00+01:00;12.5\nRAM GiB;2026-12-31T13:00:00Z;0.5\n\
        RAM GiB;2026-12-31T13:01:00Z;2\nRAM GiB;2026-12-31T13:03:00Z;1.5\n";
    let drawn = "┌───────┐\n│ cpu │ maxcpu │ maxmem │ mem │ time │\n╞═══════╡\n│ 0.25 │ 4 │ 8589934592 │ 536870912 │ 1798722000 │\n├───────┤\n\
        │ 0.5 │ 4 │ 8589934592 │ 2147483648 │ 1798722060 │\n│ │ │ │ │ 1798722120 │\n│ 0.125 │ 4 │ 8589934592 │ 1610612736 │ 1798722180 │\n└───────┘\n";
    let enveloped = format!("```json\n{{\"data\":{}}}\n```\n", sample!("rrddata"));
    let mut all_notes = String::new();
    for (tool, text, options) in [
        ("spreadsheet", sample!("spreadsheet"), utc()),
        ("Grafana", sample!("grafana"), sized()),
        ("Grafana, unformatted", unformatted, sized()),
        ("Grafana, series as rows", series_as_rows, sized()),
        ("Prometheus", sample!("prometheus"), utc()),
        ("rrddata", sample!("rrddata"), utc()),
        ("rrddata of the API", &enveloped, utc()),
        ("rrddata as a table", drawn, utc()),
        ("Zabbix API", sample!("zabbix-api"), by_item),
        ("Zabbix export", sample!("zabbix-export"), in_units("percent", "bytes")),
        ("Zabbix text", sample!("zabbix-text"), in_units("percent", "bytes")),
        ("sar", sample!("sar"), memory_only.clone()),
        ("sadf", sample!("sadf"), memory_only),
        ("no header", "1798722000,0.5,1\n1798722060,2,2\n1798722180,1.5,0.5\n", by_number),
    ] {
        let (trace, notes) = read(text, &options);
        assert_eq!(trace.begin, Moment::from_millis(NOON_S * 1000), "{tool}");
        assert_eq!(
            (trace.max_cores, trace.max_memory),
            (Cores::whole(4), Some(Mib::gib(8))),
            "{tool}"
        );
        assert_eq!(pieces(&trace.cpu), [(0, 60, 1.0), (60, 120, 2.0), (180, 240, 0.5)], "{tool}");
        assert_eq!(
            pieces(&trace.memory.unwrap()),
            [(0, 60, 512.0), (60, 120, 2048.0), (180, 240, 1536.0)],
            "{tool}"
        );
        all_notes += &format!("{tool}\n  {}\n", notes.join("\n  "));
    }
    insta::assert_snapshot!("notes_of_exports", all_notes);
}

#[test]
fn in_the_own_form_a_value_lasts_until_the_next_line_unless_a_step_is_given() {
    let text = "# step_s=60 max_cores=2\ntime_s,cpu_cores\n120,1\n600,2\n87000,1\n";
    let (trace, notes) = read(text, &utc());
    assert_eq!(pieces(&trace.cpu), [(0, 480, 1.0), (480, 86_880, 2.0), (86_880, 86_940, 1.0)]);
    assert_eq!(
        notes,
        [
            "for 23h59m, the need is that of a line long before; if these times are gaps, give --step 1m."
        ]
    );
    let step = Some(Duration::from_secs(60));
    let (trace, _) = read(text, &Options { step, ..utc() });
    assert_eq!(pieces(&trace.cpu), [(0, 60, 1.0), (480, 540, 2.0), (86_880, 86_940, 1.0)]);
}

#[test]
fn an_empty_cell_is_neither_zero_nor_the_value_before() {
    let (trace, notes) =
        read(&format!("{FOUR_CORES}0,1,\n60,,900\n120,n/a,900\n180,2,800\n"), &utc());
    assert_eq!(pieces(&trace.cpu), [(0, 60, 1.0), (180, 240, 2.0)]);
    assert_eq!(
        pieces(&trace.memory.unwrap()),
        [(60, 120, 900.0), (120, 180, 900.0), (180, 240, 800.0)]
    );
    assert_eq!(
        notes,
        [
            "CPU is left out for 2m, because it has no value.",
            "memory is left out for 1m, because it has no value."
        ]
    );
}

#[test]
fn series_with_different_times_in_one_table_have_no_interruptions() {
    let text = "time_s,cpu_cores,memory_mib\n0,1,\n7,,900\n61,2,\n67,,800\n120,3,\n";
    let (trace, _) = read(text, &sized());
    assert_eq!(pieces(&trace.cpu), [(0, 61, 1.0), (61, 120, 2.0), (120, 179, 3.0)]);
    assert_eq!(pieces(&trace.memory.unwrap()), [(7, 67, 900.0), (67, 127, 800.0)]);
}

#[test]
fn a_percentage_is_of_the_recorded_size_also_under_another_ceiling() {
    let options = Options { max_cores: Some(Cores::whole(16)), ..sized() };
    for text in [sample!("sar"), sample!("rrddata")] {
        let (trace, _) = read(text, &options);
        assert_eq!((trace.max_cores, trace.cpu.peak()), (Cores::whole(16), 2.0));
    }
}

#[test]
fn a_part_of_a_name_selects_one_guest_among_several() {
    let text = "Time,web CPU %,web memory %,db CPU %,db memory %\n1798722000,25,25,50,75\n1798722060,25,25,50,75\n";
    let (trace, _) =
        read(text, &Options { cpu_column: name("db"), memory_column: name("db"), ..sized() });
    assert_eq!((trace.cpu.peak(), trace.memory.unwrap().peak()), (2.0, 6144.0));
    let (trace, _) =
        read(text, &Options { cpu_column: name("web"), memory_column: name("none"), ..sized() });
    assert_eq!((trace.cpu.peak(), trace.memory), (1.0, None));
}

#[test]
fn the_usual_notations_of_a_time_give_the_same_moment() {
    let begin = |time: &str, options: &Options| {
        let text = format!("# step_s=60 max_cores=2\ntime;cpu_cores\n{time};1\n");
        read(&text, options).0.begin.as_millis()
    };
    for time in [
        "1798722000",
        "1,798,722,000",
        "1798722000000",
        "1798722000000000",
        "1798722000000000000",
        "2026-12-31 13:00",
        "2026/12/31 13:00:00.000",
        "2026-12-31T13:00:00Z",
        "2026-12-31 13:00:00 UTC",
        "2026-12-31T08:00:00-05:00",
        "2026-12-31 18:30:00 +0530",
        "31.12.2026 13:00",
        "31/12/2026 13:00",
        "12/31/26 1:00 PM",
        "31-Dec-2026 13:00",
        "Dec 31, 2026 @ 13:00:00.000",
        "Thu Dec 31 13:00:00 UTC 2026",
    ] {
        assert_eq!(begin(time, &utc()), NOON_S * 1000, "{time}");
    }
    let time_unit = Some(TimeUnit::Spreadsheet);
    assert_eq!(begin("46387,5416667", &Options { time_unit, ..utc() }), NOON_S * 1000);
    let date_order = Some(DateOrder::Mdy);
    assert_eq!(
        begin("01/02/2027 12:00 AM", &Options { date_order, ..utc() }),
        (NOON_S + 35 * 3600) * 1000
    );
}

#[test]
fn a_later_row_shows_how_an_earlier_number_or_date_is_meant() {
    let text = "time;cpu_cores;memory_mib\n12/01/2027 23:59;1;3.000\n13/01/2027 00:00;1,5;3.000\n";
    let (trace, _) = read(text, &sized());
    assert_eq!(pieces(&trace.memory.unwrap()), [(0, 60, 3000.0), (60, 120, 3000.0)]);
    let decimal_mark = Some(DecimalMark::Comma);
    let (trace, _) = read(
        "time_s;cpu_cores;memory_gib\n0;1;3,125\n60;1;3,125\n",
        &Options { decimal_mark, ..sized() },
    );
    assert_eq!(trace.memory.unwrap().peak(), 3200.0);
}

#[test]
fn the_hour_that_the_clocks_repeat_is_read_twice_in_either_direction() {
    let time_zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").ok();
    let options = Options { time_zone, ..sized() };
    let times = ["01:30", "02:00", "02:30", "02:00", "02:30", "03:00"];
    let mut rows: Vec<_> =
        times.iter().zip(1..).map(|(time, n)| format!("2026-10-25 {time},0.{n}\n")).collect();
    let expected: Vec<_> =
        (0..6).map(|n| (n * 1800, (n + 1) * 1800, (n + 1) as f64 / 10.0)).collect();
    for _ in 0..2 {
        let (trace, _) = read(&format!("time,cpu_cores\n{}", rows.concat()), &options);
        assert_eq!(pieces(&trace.cpu), expected);
        rows.reverse();
    }
    assert!(fault("time,cpu_cores\n2026-03-29 02:30,1\n", &options).contains("--time-zone"));
}

#[test]
fn the_reports_of_sar_continue_after_midnight_and_after_a_restart() {
    let text = "Linux 6.12.0 (web) \t12/30/2026 \t_x86_64_\t(2 CPU)\n\n\
        11:40:00 PM CPU %user %idle\n11:50:00 PM all 50,00 50,00\n12:00:00 AM all 25,00 75,00\nAverage: all 37,50 62,50\n\n\
        12:25:00 AM LINUX RESTART\t(4 CPU)\n\n12:30:00 AM CPU %user %idle\n12:40:00 AM all 75,00 25,00\n\n\
        11:40:00 PM kbmemused\n11:50:00 PM 512.0M\n12:00:00 AM 1.5G\n";
    let (trace, _) = read(text, &Options { max_cores: None, ..sized() });
    assert_eq!(trace.max_cores, Cores::whole(4));
    assert_eq!(pieces(&trace.cpu), [(0, 600, 1.0), (600, 1200, 0.5), (3000, 3600, 3.0)]);
    assert_eq!(pieces(&trace.memory.unwrap()), [(0, 600, 512.0), (600, 1200, 1536.0)]);
}

#[test]
fn a_doubt_about_the_values_has_a_note() {
    let own = |rows: &str| read(&format!("{FOUR_CORES}{rows}"), &utc()).1.join(" | ");
    let notes = [
        own("0,1,900\n60,30.5,900\n"),
        own("0,1,3.5\n"),
        own("0,1,\n"),
        own("0,1,900\n120,1,900\n60,1,900\n"),
        own("0,1,900\nTotal,1,900\n"),
        own("1798722000000,1,900\n"),
        read(&format!("{FOUR_CORES}0,30.5,900\n"), &in_units("cores", "MiB")).1.join(" | "),
        read(&OWN.replace(",memory_mib", ",memroy_mib"), &utc()).1.join(" | "),
        read(&sample!("rrddata").replace("2147483648", "9147483648"), &utc()).1[1].clone(),
    ];
    insta::assert_snapshot!("doubts", notes.join("\n"));
}

#[test]
fn a_trace_may_have_1100_days_and_no_more() {
    let until =
        |seconds: i64| Trace::parse("web", &format!("{FOUR_CORES}0,1,900\n{seconds},1,900\n"));
    assert_eq!(until(1100 * 86_400 - 60).unwrap().cpu.end(), 1100 * DAY_MS);
    assert_eq!(until(1100 * 86_400 - 59), Err(TraceError::TooLong(Place::Line(4))));
    // The rest of the file is not read.
    let mixed = format!("{FOUR_CORES}0,1,900\n1790000000,2,900\nmuch,more,text\n1,x,y\n");
    assert_eq!(Trace::parse("web", &mixed), Err(TraceError::TooLong(Place::Line(4))));
}

#[test]
fn a_file_that_is_too_large_is_refused_by_its_size() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(256 << 20).unwrap();
    assert_eq!(contents(file.path()).err(), None);
    file.as_file().set_len((256 << 20) + 1).unwrap();
    assert_eq!(contents(file.path()).err(), Some(TraceError::FileTooLarge));
}

#[test]
fn every_fault_names_its_place_and_what_to_do() {
    let plain = |text: &str| fault(text, &utc());
    let own = |rows: &str| plain(&format!("{FOUR_CORES}{rows}"));
    let export = |text: &str| fault(text, &sized());
    let faults = [
        plain(""),
        plain("PK\u{3}\u{4}\0\0"),
        plain("0,1\n60,2\n"),
        plain("time_s,cpu_cores\n0,1\n"),
        plain("# max_cores=2\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=0 max_cores=2\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=1000000000 max_cores=2\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=60 max_cores=5000\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=60 max_cores=two\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=60 max_cores=2 max_memory_mib=34359738368\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=60 max_cores=2 max_memory_mib=8,192\ntime_s,cpu_cores\n0,1\n"),
        plain("# step_s=60 max_cores=2\ntime_s,cpu_cores,memory_mib\n0,1,500\n"),
        own(""),
        own("0,1,900\n\n60\n"),
        own("0,1,5,900\n"),
        own("0,1,900\n60,x,900\n"),
        own("0,1,900\n60,-1,900\n"),
        own("0,1,900\n60,inf,900\n"),
        own("0,1,900\n60,1,9 apples\n"),
        own("0,1,900\n60,1,\"1,23,4\"\n"),
        own("60,1,900\n60,2,900\n"),
        own("0,1,900\n,1,900\n120,1,900\n"),
        own("#REF!,1,900\n60,1,900\n"),
        own("13:00:00,1,900\n"),
        own("2026-02-30 13:00,1,900\n"),
        own("2026-12-31 13:00 CET,1,900\n"),
        own("01/02/2026 13:00,1,900\n"),
        own("0,1,900\n1790000000,2,900\n"),
        own("0,1.2,3221225472\n"),
        own("0,1.2,3145728\n"),
        own("0,30.5,3072\n"),
        own(&format!("0,1,900{}\n", ",".repeat(2 << 20))),
        export("time_s,cpu_cores,remarks\n0,1,\"open\n60,1,\n120,1,\n"),
        export("time_s;cpu_cores;memory_mib\n0;1;3.000\n60;1;3.000\n"),
        export("time,cpu_cores\n46387.5,1\n"),
        export("time_s,cpu\n0,1\n"),
        export("time_s,cpu_cores,memory\n0,1,900\n"),
        export("time_s,cpu_cores,cpu_cores\n0,1,2\n"),
        export("time_s,web,db\n0,1,2\n"),
        export("time_s,host,cpu_cores\n0,web,1\n7,db,2\n"),
        fault(OWN, &Options { memory_column: name("ram"), ..utc() }),
        export(sample!("zabbix-api")),
        export(&sample!("prometheus")[..150]),
        export(&sample!("rrddata").replace("\"0.125\"", "true")),
        export(r#"{"status":"error","errorType":"bad_data","error":"too many points"}"#),
        export(r#"{"status":"success","data":{"resultType":"matrix","result":[]}}"#),
        export(&"[".repeat(100_000)),
    ];
    insta::assert_snapshot!("faults", faults.join("\n"));
}
