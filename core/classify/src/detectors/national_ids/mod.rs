//! National identity numbers, each with its own format and check digits.
//!
//! At most 10% of random numbers pass one of these checks, so a whole column is unlikely to pass by
//! chance.

mod europe;
mod letters;
mod world;

use crate::detectors::digits::DigitSequence;

/// The test that distinguishes an identity number from other numbers.
pub(crate) enum IdentityNumberCheck {
    /// Checks the given number of digits and ignores separators. Values of numeric columns are
    /// padded with zeros.
    Digits(usize, fn(&DigitSequence) -> bool),
    /// Checks the text, whose letters or separators are distinctive.
    Text(fn(&str) -> bool),
    /// Checks the digits only if they are grouped or the column name suggests an identity number,
    /// because other numbers use the same checksum.
    Grouped(usize, fn(&DigitSequence) -> bool),
}

/// One country's scheme of personal identity numbers.
pub(crate) struct IdentityScheme {
    /// The country and the local name of the number.
    pub(crate) name: &'static str,
    check: IdentityNumberCheck,
}

impl IdentityScheme {
    const fn for_digits(
        name: &'static str,
        count: usize,
        test: fn(&DigitSequence) -> bool,
    ) -> Self {
        Self { name, check: IdentityNumberCheck::Digits(count, test) }
    }

    const fn for_grouped_digits(
        name: &'static str,
        count: usize,
        test: fn(&DigitSequence) -> bool,
    ) -> Self {
        Self { name, check: IdentityNumberCheck::Grouped(count, test) }
    }

    const fn for_text(name: &'static str, test: fn(&str) -> bool) -> Self {
        Self { name, check: IdentityNumberCheck::Text(test) }
    }

    /// Returns true if `text` is valid in this scheme. `named` is true if the column name suggests
    /// identity numbers.
    pub(crate) fn matches_text(&self, text: &str, named: bool) -> bool {
        match self.check {
            IdentityNumberCheck::Digits(count, test) => DigitSequence::parse(text)
                .is_some_and(|digits| digits.as_slice().len() == count && test(&digits)),
            IdentityNumberCheck::Grouped(count, test) => {
                (named || !text.bytes().all(|b| b.is_ascii_digit()))
                    && DigitSequence::parse(text)
                        .is_some_and(|digits| digits.as_slice().len() == count && test(&digits))
            }
            IdentityNumberCheck::Text(test) => test(text),
        }
    }

    /// Returns true if `text`, a value of a numeric column, is valid once its leading zeros are
    /// restored.
    pub(crate) fn matches_numeric(&self, text: &str, named: bool) -> bool {
        let (count, test) = match self.check {
            IdentityNumberCheck::Digits(count, test) => (count, test),
            IdentityNumberCheck::Grouped(count, test) if named => (count, test),
            _ => return false,
        };
        let plain = text.bytes().all(|b| b.is_ascii_digit());
        // At most two leading zeros are plausible.
        plain
            && (count.saturating_sub(2)..=count).contains(&text.len())
            && DigitSequence::parse(text).is_some_and(|digits| test(&digits.zero_pad(count)))
    }
}

/// Returns all schemes.
pub(crate) fn all_schemes() -> impl Iterator<Item = &'static IdentityScheme> {
    letters::SCHEMES.iter().chain(&europe::SCHEMES).chain(&world::SCHEMES)
}

/// Returns true if `text`, taken from free text, is an identity number with distinctive letters or
/// separators. Digits alone are too ambiguous.
pub(crate) fn is_distinctive_national_id(text: &str) -> bool {
    // The shortest has nine characters, seven of them digits but for the Italian one.
    if text.len() < 9 {
        return false;
    }
    let lettered = || letters::SCHEMES.iter().any(|scheme| scheme.matches_text(text, false));
    let marked = !text.bytes().all(|b| b.is_ascii_digit());
    marked && (lettered() || europe::is_formatted_id(text) || world::is_formatted_cpf(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matching_schemes(text: &str) -> Vec<&'static str> {
        all_schemes()
            .filter(|scheme| scheme.matches_text(text, false))
            .map(|scheme| scheme.name)
            .collect()
    }

    #[test]
    fn published_examples_pass_and_one_changed_digit_fails() {
        for (text, wrong, name) in [
            ("36574261809", "36574261808", "German tax id"),
            ("255081416802538", "255081416802539", "French NIR"),
            ("12345678Z", "12345678A", "Spanish DNI or NIE"),
            ("RSSMRA85T10A562S", "RSSMRA85T10A562T", "Italian codice fiscale"),
            ("111222333", "111222334", "Dutch BSN"),
            (
                "85.07.30-033 28".replace(' ', ".").as_str(),
                "85.07.30-033.29",
                "Belgian national number",
            ),
            ("44051401359", "44051401358", "Polish PESEL"),
            ("811228-9874", "811228-9873", "Swedish personnummer"),
            ("131052-308T", "131052-308U", "Finnish henkilötunnus"),
            ("211062-5629", "211362-5629", "Danish CPR"),
            ("123456789", "123456788", "Portuguese NIF"),
            ("1630615123457", "1630615123458", "Romanian CNP"),
            ("1237010180", "1238010180", "Austrian insurance number"),
            ("7523169263", "7523169264", "Bulgarian EGN"),
            ("710319/2745", "710319/2746", "Czech or Slovak birth number"),
            ("33392005961", "33392005962", "Croatian OIB"),
            ("37605030299", "37605030298", "Estonian or Lithuanian personal code"),
            ("161175-19997", "161175-19998", "Latvian personal code"),
            ("6433435F", "6433435E", "Irish PPS number"),
            ("01013099997", "01013099998", "Greek AMKA"),
            ("0101006500006", "0101006500007", "Yugoslav and Slovene EMŠO"),
            ("15108695088", "15108695089", "Norwegian birth number"),
            ("756.9217.0769.85", "756.9217.0769.84", "Swiss AHV number"),
            ("10000000146", "10000000147", "Turkish identity number"),
            ("529.982.247-25", "529.982.247-26", "Brazilian CPF"),
            ("S1234567D", "S1234567E", "Singaporean NRIC"),
            ("A123456789", "A123456788", "Taiwanese identity number"),
            ("046 454 286", "046 454 287", "Canadian SIN"),
            ("8001015009087", "8001015009088", "South African identity number"),
            ("12.345.678-5", "12.345.678-6", "Chilean RUT"),
        ] {
            assert!(
                matching_schemes(text).contains(&name),
                "{text}: {:?}, not {name}",
                matching_schemes(text)
            );
            assert!(!matching_schemes(wrong).contains(&name), "{wrong} is no {name}");
        }
    }

    #[test]
    fn few_random_numbers_pass_a_check() {
        for scheme in all_schemes() {
            for count in 9..=13_u32 {
                let base = 10_u64.pow(count - 1);
                // Spread over all numbers of this length by a step that shares nothing with the weights.
                let passing = (0..2_000_u64)
                    .map(|n| base + n * 1_000_003 % (9 * base))
                    .filter(|number| scheme.matches_text(&number.to_string(), false))
                    .count();
                assert!(passing < 400, "{} {count}: {passing}", scheme.name);
            }
        }
    }
}
