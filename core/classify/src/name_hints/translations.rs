//! Column names that indicate personal data, in many languages. Latin letters are listed without
//! accents.

use std::sync::LazyLock;

use crate::name_hints::phrases::PhraseMatcher;
use crate::tags::DataCategory;

/// Phrases by category, with words joined by `_`. Phrases in scripts without spaces also match
/// inside longer words.
const PHRASES_BY_CATEGORY: [(DataCategory, &str); 15] = [
    (
        DataCategory::Name,
        "prenom prenoms nom_famille nom_de_famille nom_complet nom_prenom nom_usage nom_naissance apellido apellidos \
         primer_apellido segundo_apellido nombres nombre_completo nome_completo sobrenome apelido cognome nome_cognome voornaam \
         achternaam tussenvoegsel voorletters familienname ruf_name fornamn efternamn fornavn etternavn efternavn etunimi \
         sukunimi imie nazwisko imie_nazwisko jmeno prijmeni krestni priezvisko meno keresztnev vezeteknev utonev nume prenume \
         ime prezime priimek soyad soyadi soyisim ad_soyad adi_soyadi vards uzvards vardas pavarde eesnimi perekonnanimi \
         display_name displayname nickname nick_name nick screen_name real_name legal_name preferred_name fl_nm f_nm l_nm fst_nm \
         frst_nm lst_nm mid_nm full_nm cust_nm emp_nm usr_nm user_nm member_nm pat_nm contact_nm nama_lengkap nama_depan \
         nama_belakang ho_ten ho_va_ten имя фамилия отчество фио имя_отчество прізвище презиме фамилно_име бащино_име όνομα \
         επώνυμο ονοματεπώνυμο ονομα επωνυμο 姓名 名字 氏名 担当者名 顧客名 名前 苗字 お名前 フリガナ ふりがな 성명 성함 이름 ชื่อ นามสกุล नाम उपनाम \
         الاسم اسم اسم_العائلة اللقب الاسم_الكامل שם_פרטי שם_משפחה שם_מלא անուն ազգանուն სახელი გვარი login_id login_name \
         benutzername nombre_usuario nom_utilisateur identifiant_connexion gebruikersnaam anvandarnavn brukernavn kullanici_adi логин \
         имя_пользователя 用户名 ユーザー名 아이디",
    ),
    (
        DataCategory::Phone,
        "portable tel_portable telephone_portable gsm movil celular cellulare cellulari telemovel mobil mobilnummer mobiltelefon \
         rufnummer telefonnummer telefonnr tel_nr telnr handynummer matkapuhelin puhelinnumero telefonszam komorka nr_telefonu \
         cep_telefonu cep_tel telpon telepon no_hp no_telp nomor_telepon dien_thoai so_dien_thoai sdt phone_no phoneno phone_nbr \
         ph_no mob_no mobile_no tel_no телефон мобильный сотовый номер_телефона мобільний τηλεφωνο κινητο τηλέφωνο κινητό 手机 \
         手機 电话 電話 携帯 전화 휴대폰 연락처 โทรศัพท์ เบอร์โทร मोबाइल फोन هاتف الهاتف جوال الجوال موبايل טלפון נייד",
    ),
    (
        DataCategory::Email,
        "correo correo_electronico courriel adresse_mail adresse_courriel posta_elettronica eposta e_posta epost e_post \
         sahkoposti emailaddr email_addr mail_addr почта эл_почта электронная_почта имейл пошта 邮箱 电子邮件 電子郵件 郵箱 メール 이메일 \
         전자우편 อีเมล ईमेल البريد البريد_الإلكتروني ایمیل דואר_אלקטרוני אימייל",
    ),
    (
        DataCategory::Address,
        "direccion domicilio calle adresse rue domicile code_postal indirizzo endereco morada logradouro cep adres straat \
         huisnummer straatnaam ulica kod_pocztowy adresa psc lakcim iranyitoszam osoite katuosoite postinumero postnummer gatuadress \
         gateadresse anschrift wohnort hausnummer adresi posta_kodu alamat dia_chi addr1 addr2 адрес улица почтовый_индекс адреса \
         διευθυνση διεύθυνση 地址 住址 住所 邮编 郵便番号 주소 우편번호 ที่อยู่ पता العنوان عنوان כתובת strada ulitsa ulitza vulytsia ul_nr \
         neshani pata thikana rehov ktovet odos dieythynsi dieuthinsi diefthynsi szallitasi_cim szamlazasi_cim utca_hazszam \
         jusho dizhi вулиця οδος οδός الشارع شارع رحاب نشانی آدرس רחוב सड़क ถนน",
    ),
    (
        DataCategory::BirthDate,
        "naissance date_naissance date_de_naissance fecha_nacimiento fecha_de_nacimiento nacimiento nascita data_nascita \
         data_di_nascita nascimento data_nascimento geboortedatum geburtstag gebdat geb_dat geb fodselsdato fodelsedatum syntymaaika \
         data_urodzenia datum_narozeni datum_narodenia szuletesi_datum data_nasterii dogum_tarihi tanggal_lahir tgl_lahir ngay_sinh \
         dt_nasc bday bdate brth_dt birth_dt дата_рождения рождения дата_народження 出生日期 生日 生年月日 誕生日 생년월일 생일 วันเกิด \
         जन्मतिथि تاريخ_الميلاد תאריך_לידה",
    ),
    (
        DataCategory::NationalId,
        "steuernr steuer_nr steuerid idnr sozialversicherungsnr sv_nummer cedula documento_identidad num_documento nro_documento \
         rfc rut cuit cuil ruc numero_secu num_secu nir_number carte_identite codice_fisc nik ktp no_ktp cmnd cccd tc_kimlik_no \
         tc_no pasaporte passeport passaporto passnummer reisepass паспорт снилс инн номер_паспорта 身份证 身份證 身分證 マイナンバー \
         個人番号 주민등록번호 주민번호 เลขบัตรประชาชน आधार رقم_الهوية الرقم_القومي תעודת_זהות teudat_zehut mispar_zehut asm_kodas \
         asmens_nr kod_melli code_melli کد_ملی рнокпп іпн ипн inn cpr_nr cpr_nummer fnr personnr person_nr isikukood henkilotunnus \
         matricola_inps nss numero_seguridad_social dowod_osobisty nr_dowodu szemelyi_szam taj_szam ado_azonosito",
    ),
    (
        DataCategory::BankAccount,
        "kontonr konto_nr kontonummer bankverbindung numero_cuenta num_cuenta cuenta_bancaria numero_compte num_compte rib \
         conto_corrente numero_conto numero_da_conta conta_bancaria rekeningnummer nr_konta numer_konta cislo_uctu hesap_no \
         no_rekening so_tai_khoan acct_no acct_nbr account_no bank_acct счёт расчетный_счет номер_счета 银行账号 银行卡 口座番号 계좌번호 \
         clabe cuenta_clabe cbu bankkonto bankszamla bankszamlaszam szamlaszam schet raschetniy_schet счет рахунок bank_hesap_no \
         hesap_numarasi khata_sankhya khata_number खाता_संख्या so_tk stk nomor_rekening 銀行帳號 銀行賬號 银行账户 계좌 เลขบัญชี เลขที่บัญชี \
         رقم_الحساب شماره_حساب חשבון_בנק",
    ),
    (
        DataCategory::Salary,
        "salary salaries wage wages payroll base_pay gross_pay net_pay monthly_pay annual_pay hourly_pay pay_rate ctc remuneration \
         gehaelter gehaltswunsch gehaltsvorstellung loehne salaires sueldos salarios nominas stipendi salarissen \
         gehalt bruttogehalt nettogehalt grundgehalt monatsgehalt jahresgehalt lohn stundenlohn bruttolohn besoldung salaire \
         salaire_brut salaire_net paie sueldo salario nomina ordenado remuneracao stipendio retribuzione salaris loon brutoloon \
         manadslon arslon timlon grundlon bruttolon lonn manedslonn timelonn arslonn palkka kuukausipalkka wynagrodzenie pensja mzda \
         hruba_mzda plat fizetes munkaber brutto_ber salariu salariul leafa zaplata placa plata_zaposlenog zarada misthos maas brut_maas \
         net_maas aylik_maas zarplata oklad alga atlyginimas darbo_uzmokestis palk tootasu gaji gaji_pokok upah luong_thang muc_luong \
         tien_luong luong_co_ban vetan tankhwah hoghoogh hoghugh dastmozd maskoret gongzi xinzi xinshui yuexin зарплата оклад \
         заработная_плата заплата заробітна_плата возраграждение μισθος μισθός αποδοχες वेतन راتب الراتب الأجر حقوق دستمزد שכר משכורת \
         เงินเดือน ค่าจ้าง 给与 給与 給料 基本給 月給 年収 賃金 工资 工資 薪资 薪資 薪水 月薪 年薪 薪酬 급여 월급 연봉 임금",
    ),
    (
        DataCategory::Vehicle,
        "license_plate licence_plate number_plate registration_plate reg_plate plate_no plate_number plate_nr vehicle_registration \
         vehicle_reg vehicle_no vehicle_number car_no car_number car_reg kennzeichen kfz_kennzeichen kfz_kennz autokennzeichen \
         nummernschild immatriculation immat plaque_immatriculation no_immat matricula matricula_vehiculo placas placa_vehiculo \
         placa_veiculo patente_vehiculo targa numero_targa kenteken kentekennummer registreringsnummer regnr reg_nr nummerplade \
         skiltnummer rekisterinumero rekisterinro rekisteritunnus nr_rejestracyjny numer_rejestracyjny tablica_rejestracyjna spz rz \
         registracni_znacka ecv rendszam nr_inmatriculare numar_inmatriculare registarska_oznaka registrska_stevilka pinakida plaka \
         plaka_no gosnomer valst_nr valstybinis_numeris valsts_numurs autonumber registreerimismark plat_nomor nopol nomor_polisi \
         no_polisi bien_so bien_so_xe gaadi_number gadi_no pelak chepai chepaihao госномер гос_номер номер_авто номер_машины держномер \
         рег_номер πινακιδα πινακίδα لوحة رقم_اللوحة لوحة_السيارة پلاک מספר_רכב לוחית_רישוי ทะเบียนรถ 車両番号 ナンバープレート 차량번호 \
         차번호 车牌 車牌",
    ),
    (
        DataCategory::Card,
        "kartennummer kreditkarte kreditkartennummer numero_tarjeta tarjeta_credito numero_carte carte_bancaire numero_cartao \
         cartao_credito numero_carta carta_di_credito kaartnummer kortnummer korttinumero nr_karty karta_kredytowa cislo_karty \
         kartyaszam kart_no kredi_karti nomor_kartu so_the номер_карты номер_картки 信用卡 信用卡号 カード番号 카드번호",
    ),
    (
        DataCategory::Special,
        "konfession religionszugehoerigkeit confession religione religiao wyznanie nabozenstvi vallas godsdienst trossamfund \
         kirchensteuer ethnie etnia herkunft_ethnisch gewerkschaft union_membership orientation_sexuelle orientacion_sexual \
         вероисповедание религия національність 宗教 民族 종교 ศาสนา الديانة דת धर्म",
    ),
    (
        DataCategory::Key,
        "totp totp_secret totp_geheimnis otp_secret mfa_secret two_factor_secret geheimnis geheimer_schluessel clave_secreta \
         cle_secrete chiave_segreta chave_secreta секретный_ключ 密钥 秘密鍵",
    ),
    (
        DataCategory::Diagnosis,
        "diagnose diagnosen diagnostico diagnostic_medical diagnosi diagnoza диагноз діагноз 诊断 診断 진단 التشخيص אבחנה",
    ),
    (
        DataCategory::Medication,
        "medikament medikamente medicamento medicamentos medicament medicaments ordonnance farmaco farmaci geneesmiddel лекарство \
         药物 処方 처방",
    ),
    (
        DataCategory::HealthRecord,
        "blutgruppe groupe_sanguin grupo_sanguineo gruppo_sanguigno bloedgroep blodtype blodgrupp veriryhma grupa_krwi krevni_skupina \
         vercsoport grupa_sanguina kan_grubu golongan_darah nhom_mau группа_крови група_крові ομαδα_αιματος 血型 血液型 혈액형 \
         allergien allergie alergias allergieen alergie allergier allergiat аллергии аллергия алергії 过敏史 アレルギー 알레르기 \
         krankengeschichte krankenakte patientenakte vorerkrankungen antecedents_medicaux dossier_medical motif_consultation \
         motif_de_consultation arret_maladie historia_clinica historial_medico antecedentes_medicos baja_medica prontuario_medico \
         cartella_clinica anamnesi anamnese anamneza anamnes medisch_dossier historia_choroby анамнез 病历 病歴 既往歴 병력 \
         symptome symptomes sintomas sintomi objawy симптомы 症状 증상",
    ),
];

/// Endings of compound words, which are common in Germanic languages and Finnish.
const COMPOUND_WORD_ENDINGS: [(&str, DataCategory); 14] = [
    ("adresse", DataCategory::Address),
    ("adress", DataCategory::Address),
    ("anschrift", DataCategory::Address),
    ("osoite", DataCategory::Address),
    ("telefonnummer", DataCategory::Phone),
    ("telefon", DataCategory::Phone),
    ("vorname", DataCategory::Name),
    ("nachname", DataCategory::Name),
    ("gehalt", DataCategory::Salary),
    ("lohn", DataCategory::Salary),
    ("palkka", DataCategory::Salary),
    ("kontonummer", DataCategory::BankAccount),
    ("kennzeichen", DataCategory::Vehicle),
    ("geburtsdatum", DataCategory::BirthDate),
];

/// Short words that match only as the whole column name.
const WHOLE_NAME_WORDS: [(&str, DataCategory); 9] = [
    ("_ho_", DataCategory::Name),
    ("_luong_", DataCategory::Salary),
    ("_ber_", DataCategory::Salary),
    ("_pay_", DataCategory::Salary),
    ("_placa_", DataCategory::Vehicle),
    ("_plate_", DataCategory::Vehicle),
    ("_login_", DataCategory::Name),
    ("_konto_", DataCategory::BankAccount),
    // French for "diagnosis". Longer names usually refer to machine diagnostics.
    ("_diagnostic_", DataCategory::Diagnosis),
];

/// Words for payslips.
const PAYSLIP_WORDS: &str = "payslip payslips pay_slip pay_slips paystub paystubs pay_stub pay_stubs paycheck paychecks pay_run pay_runs payrun payruns \
    compensation compensations bulletin_paie bulletins_paie bulletin_de_paie bulletins_de_paie fiche_paie fiches_paie fiche_de_paie \
    fiches_de_paie lohnabrechnung lohnabrechnungen gehaltsabrechnung gehaltsabrechnungen entgeltabrechnung entgeltabrechnungen lohnzettel \
    recibo_nomina recibos_nomina recibo_de_nomina recibos_de_nomina holerite holerites contracheque contracheques folha_pagamento \
    folha_de_pagamento recibo_vencimento busta_paga buste_paga cedolino cedolini lista_plac listy_plac loonstrook loonstroken lonebesked \
    lonespecifikation lonespecifikationer lonnsslipp lonnsslipper lonseddel lonsedler palkkalaskelma palkkalaskelmat vyplatni_paska \
    vyplatni_pasky vyplatna_paska vyplatne_pasky berjegyzek stat_de_plata state_de_plata maas_bordrosu maas_bordrolari slip_gaji bang_luong \
    расчетный_лист расчетные_листы расчетные_листки зарплатная_ведомость 賃金台帳 工资单 工資單 薪资单 薪資單";

/// Returns true if a table name refers to payslips. `joined` has the form `_first_second_`, without
/// accents.
pub(crate) fn is_payslip_table_name(joined: &str) -> bool {
    PAYSLIP_WORDS.split_whitespace().any(|phrase| joined.contains(&format!("_{phrase}_")))
}

/// Words for products and companies, which also have names.
const NON_PERSON_WORDS: &str = " produkt produkte produkty produktu producto productos produit produits prodotto prodotti produto produtos artikel \
    articulo article articolo artigo termek urun barang san_pham tovar товар товара товару продукт продукта стока προιον προϊόν προϊόντος \
    المنتج منتج محصول כמותר מוצר उत्पाद สินค้า firma firmy empresa entreprise azienda bedrijf компания компании организация الشركة חברה ";

/// The first code point of the scripts that are treated as having no spaces. Indic scripts come
/// before it.
const UNSPACED_SCRIPTS_START: char = '\u{0e00}';

/// Returns `letter` without its accent, or an empty string if it has no mapping.
pub(crate) fn strip_accent(letter: char) -> &'static str {
    match letter {
        'à' | 'á' | 'â' | 'ã' | 'ä' | 'å' | 'ā' | 'ă' | 'ą' => "a",
        'ç' | 'ć' | 'č' => "c",
        'ď' | 'đ' | 'ð' => "d",
        'è' | 'é' | 'ê' | 'ë' | 'ē' | 'ę' | 'ě' | 'ė' => "e",
        'ğ' => "g",
        'ì' | 'í' | 'î' | 'ï' | 'ı' | 'ī' => "i",
        'ł' | 'ľ' => "l",
        'ñ' | 'ń' | 'ň' => "n",
        'ò' | 'ó' | 'ô' | 'õ' | 'ö' | 'ø' | 'ő' | 'ơ' => "o",
        'ř' => "r",
        'ś' | 'ş' | 'š' | 'ș' => "s",
        'ţ' | 'ť' | 'ț' => "t",
        'ù' | 'ú' | 'û' | 'ü' | 'ů' | 'ű' | 'ū' | 'ư' => "u",
        'ý' | 'ÿ' => "y",
        'ź' | 'ż' | 'ž' => "z",
        'ß' => "ss",
        'æ' => "ae",
        'œ' => "oe",
        _ => "",
    }
}

/// Returns whether a phrase is in a script that separates words.
fn is_in_spaced_script(phrase: &str) -> bool {
    !phrase.starts_with(|first| first >= UNSPACED_SCRIPTS_START)
}

/// Returns the phrase that matches a column name, and its category. `joined` has the form
/// `_first_second_`, without accents.
pub(crate) fn match_column_name(joined: &str) -> Option<(&'static str, DataCategory)> {
    static MATCHER: LazyLock<PhraseMatcher> = LazyLock::new(build_phrase_matcher);

    // A name can contain a phrase, equal a short word, or have the ending of a compound word. The
    // longest match wins.
    let phrase_match = MATCHER.longest_match(joined).into_iter();
    let whole_name_matches = WHOLE_NAME_WORDS.iter().copied().filter(|(word, _)| *word == joined);
    let trimmed = joined.trim_end_matches('_');
    let ending_matches =
        COMPOUND_WORD_ENDINGS.iter().copied().filter(|(ending, _)| trimmed.ends_with(*ending));
    let candidates = phrase_match.chain(whole_name_matches).chain(ending_matches);
    let (phrase, kind) = candidates.max_by_key(|(phrase, _)| phrase.len())?;

    // Products and companies also have names.
    if kind == DataCategory::Name && has_non_person_word(joined) {
        return None;
    }
    Some((phrase, kind))
}

/// Builds the matcher for [`PHRASES_BY_CATEGORY`].
fn build_phrase_matcher() -> PhraseMatcher {
    let mut phrases = Vec::new();
    for (kind, phrase_list) in PHRASES_BY_CATEGORY.iter() {
        phrases.extend(phrase_list.split_whitespace().map(|phrase| (phrase, *kind)));
    }
    // Of two phrases of the same length, the later one counts.
    phrases.reverse();
    PhraseMatcher::new(phrases, is_in_spaced_script)
}

/// Returns true if the column name `joined` has a word for a product or a company.
fn has_non_person_word(joined: &str) -> bool {
    NON_PERSON_WORDS.split_whitespace().any(|word| {
        if is_in_spaced_script(word) {
            joined.contains(&format!("_{word}_"))
        } else {
            joined.contains(word)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name_hints;

    #[test]
    fn personal_column_names_are_recognized_in_many_languages() {
        for (name, kind) in [
            ("prénom", DataCategory::Name),
            ("Apellidos", DataCategory::Name),
            ("фамилия", DataCategory::Name),
            ("客户姓名", DataCategory::Name),
            ("氏名", DataCategory::Name),
            ("displayName", DataCategory::Name),
            ("fl_nm", DataCategory::Name),
            ("手机号", DataCategory::Phone),
            ("téléphone_portable", DataCategory::Phone),
            ("phoneNo", DataCategory::Phone),
            ("emailAddr", DataCategory::Email),
            ("Straße", DataCategory::Address),
            ("date_de_naissance", DataCategory::BirthDate),
            ("doğum_tarihi", DataCategory::BirthDate),
            ("steuernr", DataCategory::NationalId),
            ("주민등록번호", DataCategory::NationalId),
            ("kontonr", DataCategory::BankAccount),
            ("Lieferadresse", DataCategory::Address),
            ("leveringsadresse", DataCategory::Address),
            ("ที่อยู่จัดส่ง", DataCategory::Address),
            ("खाता_संख्या", DataCategory::BankAccount),
            ("monthlyPay", DataCategory::Salary),
            ("løn", DataCategory::Salary),
            ("เงินเดือน", DataCategory::Salary),
            ("kfz_kennz", DataCategory::Vehicle),
            ("車牌", DataCategory::Vehicle),
            ("konfession", DataCategory::Special),
            ("totp_geheimnis", DataCategory::Key),
            ("diagnostic", DataCategory::Diagnosis),
            ("groupe_sanguin", DataCategory::HealthRecord),
            ("Antécédents_médicaux", DataCategory::HealthRecord),
            ("血液型", DataCategory::HealthRecord),
        ] {
            assert_eq!(name_hints::suggested_category(name), Some(kind), "{name}");
        }
        for name in [
            "ville",
            "producto",
            "nombre_productos",
            "версия",
            "订单编号",
            "商品",
            "imported",
            "geboren_op_versie",
            "اسم_المنتج",
            "ชื่อสินค้า",
            "so_luong",
            "payload",
            "diagnostic_port",
            "template",
        ] {
            assert_eq!(name_hints::suggested_category(name), None, "{name}");
        }
    }
}
