//! The keywords and the built-in functions of MySQL 8.4 and MariaDB 10.11.
//!
//! The names come from the servers' `information_schema.keywords`, `information_schema.sql_functions` and help tables.

use std::collections::HashSet;
use std::sync::LazyLock;

/// The built-in functions that read no table and no file. Every other function is untrusted (C9).
const HARMLESS_FUNCTIONS: &str = "\
    abs acos add_months adddate addtime aes_decrypt aes_encrypt any_value ascii asin astext atan atan2 avg \
    benchmark bin bin_to_uuid bit_and bit_count bit_length bit_or bit_xor cast ceil ceiling char char_length \
    character_length charset chr coalesce coercibility collation column_add column_check column_create \
    column_delete column_exists column_get column_json column_list compress concat concat_ws connection_id conv \
    convert convert_tz cos cot count crc32 crc32c cume_dist curdate current_date current_role current_time \
    current_timestamp current_user curtime database date date_add date_format date_sub datediff day dayname \
    dayofmonth dayofweek dayofyear decode default degrees dense_rank elt encode encrypt exp export_set extract \
    extractvalue field find_in_set first_value floor format format_bytes format_pico_time found_rows from_base64 \
    from_days from_unixtime geomcollection geometrycollection geomfromtext get_format get_lock greatest \
    group_concat grouping hex hour icu_version if ifnull inet6_aton inet6_ntoa inet_aton inet_ntoa insert instr \
    interval is_free_lock is_ipv4 is_ipv4_compat is_ipv4_mapped is_ipv6 is_used_lock is_uuid isnull json_array \
    json_array_append json_array_insert json_arrayagg json_compact json_contains json_contains_path json_depth \
    json_detailed json_equals json_exists json_extract json_insert json_keys json_length json_loose json_merge \
    json_merge_patch json_merge_preserve json_normalize json_object json_objectagg json_overlaps json_pretty \
    json_query json_quote json_remove json_replace json_schema_valid json_schema_validation_report json_search \
    json_set json_storage_free json_storage_size json_table json_type json_unquote json_valid json_value lag \
    last_day last_insert_id last_value lastval lcase lead least left length lengthb linestring ln localtime \
    localtimestamp locate log log10 log2 lower lpad ltrim make_set makedate maketime max mbrcontains mbrcoveredby \
    mbrcovers mbrdisjoint mbrequals mbrintersects mbroverlaps mbrtouches mbrwithin md5 median microsecond mid min \
    minute mod month monthname multilinestring multipoint multipolygon name_const natural_sort_key nextval now \
    nth_value ntile nullif nvl nvl2 oct octet_length old_password ord password percent_rank percentile_cont \
    percentile_disc period_add period_diff pi point polygon position pow power quarter quote radians rand \
    random_bytes rank regexp_instr regexp_like regexp_replace regexp_substr release_all_locks release_lock repeat \
    replace reverse right rollup_group_item rollup_sum_switcher round row_count row_number rpad rtrim schema schemas \
    sec_to_time second session_user sformat sha sha1 sha2 sign sin sleep soundex space sqrt st_area st_asbinary st_asgeojson st_astext st_aswkb \
    st_aswkt st_buffer st_buffer_strategy st_centroid st_collect st_contains st_convexhull st_crosses \
    st_difference st_dimension st_disjoint st_distance st_distance_sphere st_endpoint st_envelope st_equals \
    st_exteriorring st_frechetdistance st_geohash st_geomcollfromtext st_geomcollfromwkb st_geometryfromtext \
    st_geometryn st_geometrytype st_geomfromgeojson st_geomfromtext st_geomfromwkb st_hausdorffdistance \
    st_interiorringn st_intersection st_intersects st_isclosed st_isempty st_issimple st_isvalid st_latfromgeohash \
    st_latitude st_length st_linefromtext st_linefromwkb st_lineinterpolatepoint st_lineinterpolatepoints \
    st_longfromgeohash st_longitude st_makeenvelope st_mlinefromtext st_mlinefromwkb st_mpointfromtext \
    st_mpointfromwkb st_mpolyfromtext st_mpolyfromwkb st_numgeometries st_numinteriorrings st_numpoints \
    st_overlaps st_pointatdistance st_pointfromgeohash st_pointfromtext st_pointfromwkb st_pointn st_polyfromtext \
    st_polyfromwkb st_simplify st_srid st_startpoint st_swapxy st_symdifference st_touches st_transform st_union \
    st_validate st_within st_x st_y std stddev stddev_pop stddev_samp str_to_date strcmp subdate substr substring \
    substring_index subtime sum sys_guid sysdate system_user tan time time_format time_to_sec timediff timestamp \
    timestampadd timestampdiff to_base64 to_char to_days to_seconds trim truncate ucase uncompress \
    uncompressed_length unhex unix_timestamp updatexml upper user utc_date utc_time utc_timestamp uuid uuid_short \
    uuid_to_bin values var_pop var_samp variance version week weekday weekofyear weight_string year yearweek";

/// The keywords and type names that a parenthesis can follow in a query.
const KEYWORDS_BEFORE_PARENTHESIS: &str = "\
    against all and any as between bigint binary bit both by case character columns cube datetime dec decimal \
    distinct distinctrow div do double else enum escape except exists float float4 float8 for from group having \
    high_priority in int integer intersect is join lateral leading like limit match mediumint nchar not numeric of \
    offset on or over partition regexp return returning rlike rollup row select set smallint some \
    sql_calc_found_rows sql_no_cache straight_join then tinyint to trailing union unsigned using value varbinary \
    varchar when where xor";

/// The words that MySQL reserves.
const RESERVED_WORDS: &str = "\
    accessible add all alter analyze and as asc asensitive before between bigint binary blob both by call cascade \
    case change char character check collate column condition constraint continue convert create cross cume_dist \
    current_date current_time current_timestamp current_user cursor database databases day_hour day_microsecond \
    day_minute day_second dec decimal declare default delayed delete dense_rank desc describe deterministic \
    distinct distinctrow div double drop dual each else elseif empty enclosed escaped except exists exit explain \
    false fetch first_value float float4 float8 for force foreign from fulltext function generated get grant group \
    grouping groups having high_priority hour_microsecond hour_minute hour_second if ignore in index infile inner \
    inout insensitive insert int int1 int2 int3 int4 int8 integer intersect interval into io_after_gtids \
    io_before_gtids is iterate join json_table key keys kill lag last_value lateral lead leading leave left like \
    limit linear lines load localtime localtimestamp lock long longblob longtext loop low_priority match maxvalue \
    mediumblob mediumint mediumtext middleint minute_microsecond minute_second mod modifies natural \
    no_write_to_binlog not nth_value ntile null numeric of on optimize optimizer_costs option optionally or order \
    out outer outfile over partition percent_rank precision primary procedure purge range rank read read_write \
    reads real recursive references regexp release rename repeat replace require resignal restrict return revoke \
    right rlike row row_number rows schema schemas second_microsecond select sensitive separator set show signal \
    smallint spatial specific sql sql_big_result sql_calc_found_rows sql_small_result sqlexception sqlstate \
    sqlwarning ssl starting stored straight_join system table terminated then tinyblob tinyint tinytext to \
    trailing trigger true undo union unique unlock unsigned update usage use using utc_date utc_time utc_timestamp \
    values varbinary varchar varcharacter varying virtual when where while window with write xor year_month \
    zerofill";

/// The reserved words that MariaDB accepts as names.
const RESERVED_ONLY_BY_MYSQL: &str = "\
    cume_dist database dense_rank empty first_value function generated get grouping groups io_after_gtids \
    io_before_gtids json_table lag last_value lateral lead nth_value ntile of optimizer_costs option percent_rank rank \
    row schema stored system virtual window";

type WordSet = LazyLock<HashSet<&'static str>>;

pub(crate) fn is_harmless_function(name: &str) -> bool {
    static WORDS: WordSet = LazyLock::new(|| HARMLESS_FUNCTIONS.split(' ').collect());
    WORDS.contains(name)
}

pub(crate) fn can_precede_parenthesis(word: &str) -> bool {
    static WORDS: WordSet = LazyLock::new(|| KEYWORDS_BEFORE_PARENTHESIS.split(' ').collect());
    WORDS.contains(word)
}

pub(crate) fn is_reserved(word: &str) -> bool {
    static WORDS: WordSet = LazyLock::new(|| RESERVED_WORDS.split(' ').collect());
    WORDS.contains(word)
}

/// Returns true if no server accepts this word as the name of a table or an alias.
pub(crate) fn is_never_a_name(word: &str) -> bool {
    static WORDS: WordSet = LazyLock::new(|| RESERVED_ONLY_BY_MYSQL.split(' ').collect());
    is_reserved(word) && !WORDS.contains(word)
}

/// Returns true for `SELECT` and the options that can follow it.
pub(crate) fn starts_select_list(word: &str) -> bool {
    const WORDS: [&str; 14] = [
        "select",
        "all",
        "distinct",
        "distinctrow",
        "unique",
        "high_priority",
        "straight_join",
        "sql_small_result",
        "sql_big_result",
        "sql_buffer_result",
        "sql_cache",
        "sql_no_cache",
        "sql_calc_found_rows",
        "returning",
    ];
    WORDS.contains(&word)
}
