//! Converts an environment's client authentication settings between protobuf and model types.

use writ_model::login::{CertificateLogin, CertificateNames, LoginOptions, OauthIssuer};

use crate::convert::ConvertError;
use crate::v1;

impl TryFrom<v1::LoginOptions> for LoginOptions {
    type Error = ConvertError;
    fn try_from(wire: v1::LoginOptions) -> Result<Self, ConvertError> {
        let v1::LoginOptions { certificates, oauth } = wire;
        Ok(Self {
            certificates: certificates.map(TryInto::try_into).transpose()?,
            oauth: oauth.map(|v1::OauthIssuer { url, scope }| OauthIssuer { url, scope }),
        })
    }
}

impl TryFrom<v1::CertificateLogin> for CertificateLogin {
    type Error = ConvertError;
    fn try_from(wire: v1::CertificateLogin) -> Result<Self, ConvertError> {
        let v1::CertificateLogin { ca_pem, names } = wire;
        let names = match v1::CertificateNames::try_from(names) {
            Ok(v1::CertificateNames::Uri) => CertificateNames::Uri,
            Ok(v1::CertificateNames::UriOrCommonName) => CertificateNames::UriOrCommonName,
            Ok(v1::CertificateNames::Unspecified) | Err(_) => {
                let field = "logins.certificates.names";
                return Err(ConvertError::Unknown { field, value: i64::from(names) });
            }
        };
        Ok(Self { ca_pem, names })
    }
}

impl From<&LoginOptions> for v1::LoginOptions {
    fn from(model: &LoginOptions) -> Self {
        let LoginOptions { certificates, oauth } = model;
        Self {
            certificates: certificates.as_ref().map(Into::into),
            oauth: oauth.as_ref().map(|OauthIssuer { url, scope }| v1::OauthIssuer {
                url: url.clone(),
                scope: scope.clone(),
            }),
        }
    }
}

impl From<&CertificateLogin> for v1::CertificateLogin {
    fn from(model: &CertificateLogin) -> Self {
        let CertificateLogin { ca_pem, names } = model;
        let names = match names {
            CertificateNames::Uri => v1::CertificateNames::Uri,
            CertificateNames::UriOrCommonName => v1::CertificateNames::UriOrCommonName,
        };
        Self { ca_pem: ca_pem.clone(), names: names.into() }
    }
}
