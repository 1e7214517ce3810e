//! Recognizes health data that has no distinctive format: measurements, clinical notes and sick
//! leave. A `health` or `weight` column is harmless unless its table is about patients.

use crate::ColumnSample;
use crate::column::{has_low_cardinality, non_empty_values};
use crate::name_hints::{has_listed_phrase, has_listed_word, is_last_word_listed, split_words};
use crate::subjects::{self, RowSubject};
use crate::table_context::{HEALTH_CONDITIONS, TableContext};

/// Phrases that are health data in any table about people.
const HEALTH_PHRASES: &str = "sick sickness maternity bmi blood_pressure systolic diastolic heart_rate blood_sugar \
    blood_glucose cholesterol hba1c spo2 oxygen_saturation smoker smoking_status tobacco_use alcohol_use drug_test diabetic allergy \
    allergies vaccinated vaccination immunization mental_health medical_notes medical_leave medications handicapped";
/// Phrases that are health data only in a table about patients.
const CLINICAL_PHRASES: &str = "health weight height temperature temp pulse bp respiration respiratory glucose cholesterol \
    smoking alcohol complaint complaints symptom condition conditions findings treatment therapy procedure prognosis \
    assessment vaccine allergen reaction severity drug medicine dose dosage result results test_name reason note notes";
/// Words in the name of a table about patients.
const CLINICAL_TABLES: &str = "medical clinical vitals prescription prescriptions immunization immunizations vaccination \
    vaccinations allergies diagnoses";
/// Words for a patient in the name of a key. Clinical systems often abbreviate it.
const PATIENT_WORDS: &str = "patient pat paciente";
/// Parts of the name of a table that belongs to the medical record.
const RECORD_STEMS: &str = "exam histor anamnes vital laborator therap treatment diagnos allerg immuniz vaccin prescri \
    medic clinical observation symptom consultation encounter surger procedure triage";
/// Words for the parts of a clinical system that say nothing about health.
const ADMINISTRATIVE_WORDS: &str = "id uuid key created updated modified deleted creator user author active lock version \
    status date time datetime timestamp price cost fee fees charge charges bill billing invoice payment payments paid \
    currency login access sort doctor provider facility room";
/// Phrases in the name of a table or column about absence from work or school.
const LEAVE_PHRASES: &str = "leave leaves absence absences time_off timeoff pto abwesenheit abwesenheiten conge conges \
    ausencia ausencias";
/// Words in the name of a table that records absences among other things.
const ATTENDANCE_TABLES: &str = "attendance timesheet timesheets holidays";
/// Words for an absence that reveals something about a person's health.
const MEDICAL_ABSENCE_WORDS: &str = "sick sickness sickleave ill illness medical maternity injury disability doctor hospital \
    fmla krank krankheit mutterschutz maladie maternite enfermedad maternidad malattia ziek ziekte";
/// Last words of a column that only describes or refers to health data.
const METADATA_WORDS: &str = "id uuid at on by date time unit units url enabled";

/// How closely a table is tied to the care of patients.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ClinicalScope {
    None,
    /// The table is about patients, but may be administrative, like appointments and bills.
    Patients,
    /// The table is a part of the medical record, like examinations and prescriptions.
    MedicalRecord,
}

/// Returns the scope of a table, from its name and from columns such as `patient_id`.
pub(crate) fn find_clinical_scope(samples: &[ColumnSample]) -> ClinicalScope {
    let Some(first) = samples.first() else { return ClinicalScope::None };
    let relation = first.column.relation.to_lowercase();
    let table = split_words(&first.column.relation);

    let mut entities = samples.iter().filter_map(subjects::referenced_entity);
    let has_patient = relation.contains("patient")
        || entities.any(|entity| has_listed_word(&[entity], PATIENT_WORDS));
    let is_clinical = has_listed_word(&table, CLINICAL_TABLES);
    let has_person =
        has_patient || (is_clinical && samples.iter().any(subjects::is_reference_to_person));
    if !has_person {
        return ClinicalScope::None;
    }

    // Stems also match names without separators, such as `patienthistory`.
    let has_record_name = RECORD_STEMS.split_whitespace().any(|stem| relation.contains(stem))
        || has_listed_word(&table, "lab labs test tests");
    if has_record_name && !has_listed_word(&table, ADMINISTRATIVE_WORDS) {
        return ClinicalScope::MedicalRecord;
    }
    ClinicalScope::Patients
}

/// Returns the reason if a column holds data about the health of people.
pub(crate) fn find_health_data(
    sample: &ColumnSample,
    table: &TableContext,
) -> Option<&'static str> {
    let name = split_words(&sample.column.column);
    if table.subject == RowSubject::Business || is_last_word_listed(&name, METADATA_WORDS) {
        return None;
    }

    // Clinicians abbreviate too much for a list of names, so the medical record fails closed.
    if table.clinical_scope == ClinicalScope::MedicalRecord && !is_administrative(sample, &name) {
        return Some("a value in a table of medical records");
    }
    let is_clinical = table.clinical_scope != ClinicalScope::None;
    if is_clinical && has_listed_phrase(&name, CLINICAL_PHRASES) {
        return Some("clinical data in a table about patients");
    }

    // A list of leave types or of vaccines describes nobody.
    if table.subject != RowSubject::Person && !is_clinical {
        return None;
    }
    if has_listed_phrase(&name, HEALTH_PHRASES) || has_listed_word(&name, HEALTH_CONDITIONS) {
        return Some("health data in a table about people");
    }
    has_medical_absences(sample, &name).then_some("an absence can have a medical reason")
}

/// Returns true if a column of the medical record is a key, a time or other bookkeeping.
fn is_administrative(sample: &ColumnSample, name: &[String]) -> bool {
    let is_key = sample.type_name == "uuid"
        || (sample.type_category == 'N' && is_last_word_listed(name, "no number"))
        || matches!(name, [word] if word.ends_with("id"))
        || subjects::is_reference_to_person(sample);
    is_key || sample.type_category == 'D' || has_listed_word(name, ADMINISTRATIVE_WORDS)
}

/// Returns true if a column has free-text reasons for absences, or a medical kind of absence.
fn has_medical_absences(sample: &ColumnSample, name: &[String]) -> bool {
    let table = split_words(&sample.column.relation);
    let is_about_absence = has_listed_phrase(&table, LEAVE_PHRASES)
        || has_listed_phrase(name, LEAVE_PHRASES)
        || has_listed_word(&table, ATTENDANCE_TABLES);
    if !matches!(sample.type_category, 'S' | 'E' | 'A') {
        return false;
    }

    // People explain a request for leave in their own words.
    let values = non_empty_values(sample);
    let is_explanation = has_listed_phrase(&table, LEAVE_PHRASES)
        && is_last_word_listed(name, "reason cause details");
    if is_explanation && !has_low_cardinality(&values) {
        return true;
    }

    // Elsewhere, such as in an employee's status, the value itself must mention the absence.
    let is_medical = |value: &&str| {
        let words = split_words(value);
        let is_absence =
            is_about_absence || (words.len() <= 3 && has_listed_word(&words, "leave absence"));
        is_absence && has_listed_word(&words, MEDICAL_ABSENCE_WORDS)
    };
    values.iter().any(is_medical)
}
