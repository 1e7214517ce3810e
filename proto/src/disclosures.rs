//! Converts the settings and the key of the disclosure index between protobuf and model types.

use writ_model::disclosure::{DisclosureIndex, DisclosureSettings};

use crate::convert::ConvertError;
use crate::v1;

impl From<&DisclosureSettings> for v1::DisclosureSettings {
    fn from(DisclosureSettings { tags, services }: &DisclosureSettings) -> Self {
        Self {
            tags: tags.iter().map(ToString::to_string).collect(),
            services: services.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<v1::DisclosureSettings> for DisclosureSettings {
    type Error = ConvertError;
    fn try_from(wire: v1::DisclosureSettings) -> Result<Self, ConvertError> {
        let v1::DisclosureSettings { tags, services } = wire;
        let invalid = |field| move |source| ConvertError::Id { field, source };
        let tags = tags.iter().map(|it| it.parse().map_err(invalid("tags")));
        let services = services.iter().map(|it| it.parse().map_err(invalid("services")));
        Ok(Self {
            tags: tags.collect::<Result<_, _>>()?,
            services: services.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&DisclosureIndex> for v1::DisclosureIndex {
    fn from(DisclosureIndex { settings, key }: &DisclosureIndex) -> Self {
        Self { settings: Some(settings.into()), key: key.expose().to_vec() }
    }
}

impl TryFrom<v1::DisclosureIndex> for DisclosureIndex {
    type Error = ConvertError;
    fn try_from(
        v1::DisclosureIndex { settings, key }: v1::DisclosureIndex,
    ) -> Result<Self, ConvertError> {
        let settings = settings.ok_or(ConvertError::Missing("disclosure_index.settings"))?;
        let key = crate::passwords::parse_key("disclosure_index.key", &key)?;
        Ok(Self { settings: settings.try_into()?, key })
    }
}

impl std::fmt::Debug for v1::DisclosureIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DisclosureIndex(…)")
    }
}

impl std::fmt::Debug for v1::DisclosureSearchRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DisclosureSearchRequest(…)")
    }
}
