//! Tests of `to_char`.

use datafusion::arrow::util::display::array_value_to_string;
use datafusion::prelude::SessionContext;
use writ_lake_pg_dialect::to_char::ToChar;

/// Checks `to_char` against the output of PostgreSQL 15.
async fn assert_to_char(value: &str, cases: &[(&str, &str)]) {
    let context = SessionContext::new();
    context.register_udf(ToChar::new().into());
    for (pattern, expected) in cases {
        let sql = format!("SELECT to_char({value}, '{pattern}')");
        let found = context.sql(&sql).await.expect("planned").collect().await.expect("run");
        let found = array_value_to_string(found[0].column(0), 0).expect("a text");
        assert_eq!(found, *expected, "{value} by {pattern}");
    }
}

#[tokio::test]
async fn to_char_formats_times_like_postgresql() {
    let time = "arrow_cast('2026-03-05T07:08:09.012345Z', 'Timestamp(Microsecond, Some(\"UTC\"))')";
    let cases = [
        ("YYYY-MM-DD", "2026-03-05"),
        ("YYYY-MM-DD\"T\"HH24:MI:SS.MSOF", "2026-03-05T07:08:09.012+00"),
        ("YYYY-MM-DDTHH24", "2026-03-05THH24"),
        ("HH12:MI:SS AM", "07:08:09 AM"),
        ("hh:mi:ss p.m.", "07:08:09 a.m."),
        ("FMHH12:FMMI", "7:8"),
        ("US MS FF1 FF3 FF6", "012345 012 0 012 012345"),
        ("Month|MONTH|month|Mon|MON|mon", "March    |MARCH    |march    |Mar|MAR|mar"),
        ("Day|DAY|day|Dy|DY|dy", "Thursday |THURSDAY |thursday |Thu|THU|thu"),
        ("FMDay, FMDDth", "Thursday, 5th"),
        ("DDD IDDD D ID", "064 067 5 4"),
        ("W WW IW", "1 10 10"),
        ("CC Q J", "21 1 2461105"),
        ("RM|rm|FMRM", "III |iii |III"),
        ("Y,YYY YYY YY Y", "2,026 026 26 6"),
        ("IYYY IYY IY I", "2026 026 26 6"),
        ("SSSS SSSSS", "25689 25689"),
        ("TZ tz TZH:TZM OF", "UTC utc +00:00 +00"),
        ("BC AD b.c. A.D.", "AD AD a.d. A.D."),
        ("DDTH DDth", "05TH 05th"),
        ("\"it is\" \\\"x\\\" YY", "it is \"x\" 26"),
        ("TMMonth TMDay", "March Thursday"),
        ("abc xyz", "aad x6z"),
        ("SP DDSP", "SP 05"),
        ("HH24h MIm", "07h 08m"),
        ("FMDD.FMMM.YYYY", "5.3.2026"),
        ("FF7 e \\d", "FF7 e \\5"),
        ("MIth SSth MSth DYth monthTH", "08th 09th 012th THU march    "),
        ("", ""),
    ];
    assert_to_char(time, &cases).await;
    let newfoundland = time.replace("UTC", "America/St_Johns");
    assert_to_char(
        &newfoundland,
        &[("YYYY-MM-DD HH24:MI OF TZH:TZM", "2026-03-05 03:38 -03:30 -03:30")],
    )
    .await;
    assert_to_char(
        "arrow_cast('2021-01-03T23:59:00', 'Timestamp(Second, None)')",
        &[("IYYY-IW-ID HH12 PM W WW D", "2020-53-7 11 PM 1 01 1")],
    )
    .await;
    assert_to_char("DATE '2026-01-01'", &[("Day DDD", "Thursday  001")]).await;
    assert_to_char("arrow_cast(NULL, 'Date32')", &[("YYYY", "")]).await;
}

#[tokio::test]
async fn to_char_formats_numbers_like_postgresql() {
    let cases: [(&str, [&str; 4]); 19] = [
        ("999", ["   0", " -12", " 123", " ###"]),
        ("9999", ["    0", "  -12", "  123", " ####"]),
        ("FM999", ["0", "-12", "123", "###"]),
        ("0000", [" 0000", "-0012", " 0123", " ####"]),
        ("999.99", ["    .00", " -12.35", " 123.46", " ###.##"]),
        ("FM999.99", ["0.", "-12.35", "123.46", "###.##"]),
        ("FM999.00", [".00", "-12.35", "123.46", "###.##"]),
        ("FM990.00", ["0.00", "-12.35", "123.46", "###.##"]),
        ("9,999,999", ["         0", "       -12", "       123", " 1,234,568"]),
        ("FM9,999,999.99", ["0.", "-12.35", "123.46", "1,234,567.89"]),
        ("9G999", ["     0", "   -12", "   123", " #,###"]),
        ("S999", ["  +0", " -12", "+123", "+###"]),
        ("999S", ["  0+", " 12-", "123+", "###+"]),
        ("MI999", ["   0", "- 12", " 123", " ###"]),
        ("999MI", ["  0 ", " 12-", "123 ", "### "]),
        ("FM99999999.9999", ["0.", "-12.345", "123.456", "1234567.891"]),
        ("0.99", [" 0.00", "-#.##", " #.##", " #.##"]),
        ("FMS999", ["+0", "-12", "+123", "+###"]),
        ("%999", ["%   0", "% -12", "% 123", "% ###"]),
    ];
    for (pattern, expected) in cases {
        for (value, expected) in ["0", "-12.345", "123.456", "1234567.891"].iter().zip(expected) {
            assert_to_char(value, &[(pattern, expected)]).await;
        }
    }
}

#[tokio::test]
async fn unsupported_patterns_and_types_are_refused() {
    let context = SessionContext::new();
    context.register_udf(ToChar::new().into());
    for call in ["to_char(7, '9.9EEEE')", "to_char(7, 'RN')", "to_char('x', 'YYYY')"] {
        let frame = context.sql(&format!("SELECT {call}")).await;
        let refused = match frame {
            Ok(frame) => frame.collect().await.map(drop),
            Err(error) => Err(error),
        };
        refused.expect_err(call);
    }
}
