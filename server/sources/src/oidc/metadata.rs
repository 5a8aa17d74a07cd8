//! PURE. A provider's metadata (OpenID Connect Discovery §3), and the requests that suit it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::Uri;
use ring::digest::{SHA256, digest};
use serde_json::Value;

use althing_base::config::OidcSource;

use super::claims::text;
use super::{Attempt, Callback};
use crate::jwt::Claims;
use crate::steps::{Step, quote};

pub(super) const GOOGLE: &str = "https://accounts.google.com";
pub(super) const CONNECTION_CURE: &str =
    "Check issuer and ca in sources.oidc, and that this node can reach the provider.";

pub(super) struct Metadata {
    authorization_endpoint: Uri,
    pub(super) token_endpoint: Uri,
    pub(super) userinfo_endpoint: Option<Uri>,
    pub(super) is_entra: bool,
    document: Claims,
}

impl Metadata {
    pub(super) fn parse(json: &[u8], issuer: &str) -> Result<Metadata, Step> {
        let invalid = |text: String, cure| Step::unavailable("discovery", text, cure);
        let document: Claims = serde_json::from_slice(json)
            .map_err(|_| invalid("the provider's metadata is not JSON".to_owned(), CONNECTION_CURE))?;
        // Discovery §4.3.
        let named = text(&document, "issuer").unwrap_or_default();
        if named != issuer {
            let cure = match named.contains("{tenantid}") {
                true => "Set issuer in sources.oidc to this URL, with the ID of your tenant.",
                false => "Set issuer in sources.oidc to exactly this URL, including any trailing slash.",
            };
            return Err(invalid(format!("the provider's issuer is \"{}\"", quote(named)), cure));
        }

        let endpoint = |name: &str| {
            let is_safe = |url: &&str| {
                url.starts_with("https://") || (url.starts_with("http://") && issuer.starts_with("http://"))
            };
            text(&document, name).filter(is_safe).and_then(|url| url.parse::<Uri>().ok()).ok_or_else(|| {
                let cure = "Check the provider's public URL, and the headers from its reverse proxy.";
                invalid(format!("the provider's {name} is not an https:// URL"), cure)
            })
        };

        // Entra ID has other hosts in national clouds. Its userinfo needs Microsoft Graph, and adds nothing to the ID token.
        let is_entra = issuer.starts_with("https://login.microsoftonline.com/")
            || document.contains_key("cloud_instance_name");
        let has_userinfo = !is_entra && text(&document, "userinfo_endpoint").is_some();
        Ok(Metadata {
            authorization_endpoint: endpoint("authorization_endpoint")?,
            token_endpoint: endpoint("token_endpoint")?,
            userinfo_endpoint: has_userinfo.then(|| endpoint("userinfo_endpoint")).transpose()?,
            is_entra,
            document,
        })
    }

    /// `None` if the provider does not publish the list.
    fn lists(&self, list: &str, value: &str) -> Option<bool> {
        Some(self.document.get(list)?.as_array()?.iter().any(|item| item == value))
    }

    /// Whether the client secret belongs in the form. The default is HTTP Basic (Core §9).
    pub(super) fn takes_secret_in_form(&self) -> bool {
        let offers = |method| self.lists("token_endpoint_auth_methods_supported", method) == Some(true);
        offers("client_secret_post") && (self.is_entra || !offers("client_secret_basic"))
    }

    /// Providers may reject scopes that they do not list, as Google does with `offline_access`.
    fn scopes<'a>(&self, config: &'a OidcSource) -> Vec<&'a str> {
        if let Some(scopes) = &config.scopes {
            return scopes.iter().map(String::as_str).collect();
        }
        let is_offered = |scope: &&str| {
            self.lists("scopes_supported", scope).unwrap_or(matches!(*scope, "profile" | "email"))
        };
        let optional = ["profile", "email", "groups", "offline_access"].into_iter().filter(is_offered);
        std::iter::once("openid").chain(optional).collect()
    }

    /// Core §3.1.2.1, with PKCE (RFC 7636 §4.3).
    pub(super) fn login_url(&self, config: &OidcSource, attempt: &Attempt) -> String {
        let scopes = self.scopes(config);
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("response_type", "code")
            .append_pair("client_id", &config.client_id)
            .append_pair("redirect_uri", &attempt.redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &attempt.state)
            .append_pair("nonce", &attempt.nonce)
            .append_pair(
                "code_challenge",
                &URL_SAFE_NO_PAD.encode(digest(&SHA256, attempt.verifier.as_bytes())),
            )
            .append_pair("code_challenge_method", "S256");
        // Core §11 requires the prompt for a refresh token. At Entra ID, it blocks users who may not give consent themselves.
        let may_prompt = !self.is_entra && self.lists("prompt_values_supported", "consent") != Some(false);
        if config.issuer == GOOGLE {
            query.append_pair("access_type", "offline").append_pair("prompt", "consent");
        } else if may_prompt && scopes.contains(&"offline_access") {
            query.append_pair("prompt", "consent");
        }
        let separator = if self.authorization_endpoint.query().is_some() { '&' } else { '?' };
        format!("{}{separator}{}", self.authorization_endpoint, query.finish())
    }

    /// Core §3.1.2.7. The code is sent to the provider only if this passes.
    pub(super) fn check_callback(
        &self,
        issuer: &str,
        attempt: &Attempt,
        callback: &Callback<'_>,
    ) -> Result<(), Step> {
        if callback.state != attempt.state || attempt.issuer != issuer {
            let cure = "Start the login again, and finish it in the same browser tab.";
            return Err(Step::refused("state", "the response belongs to another login", cure));
        }

        // RFC 9207 §2.4. An error without `iss` ends the login anyway, and is more useful to show.
        let sends_issuer =
            self.document.get("authorization_response_iss_parameter_supported") == Some(&Value::Bool(true));
        let needs_issuer = sends_issuer && callback.error.is_empty();
        if callback.iss != issuer && (needs_issuer || !callback.iss.is_empty()) {
            let text = format!("the response names the issuer \"{}\"", quote(callback.iss));
            return Err(Step::refused(
                "issuer",
                text,
                "The provider must send the issuer from its metadata as `iss`.",
            ));
        }

        let cure = match callback.error {
            "" if !callback.code.is_empty() => return Ok(()),
            "access_denied" => {
                "Assign the user to the application at the provider. The user must also give consent."
            }
            "invalid_scope" => "Allow the scope at the provider, or set scopes in sources.oidc.",
            _ => "Check that the client may use the authorization code flow, and see the provider's log.",
        };
        let text = format!("the provider sent no code: {} {}", callback.error, callback.error_description);
        Err(Step::refused("authorization", quote(text.trim_end_matches([' ', ':'])), cure))
    }
}
