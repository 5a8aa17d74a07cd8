//! S3 credentials: variables, and the role of a Kubernetes service account, found as the AWS SDKs find them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use serde_json::Value;

use althing_base::config::{read_secret, read_text};
use althing_base::runtime::http_client::{HttpClient, RequestBody, empty, full};
use althing_base::runtime::percent;
use althing_base::runtime::s3::{self, Signer};
use althing_proto::text::lines;

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// The `AWS_*` variables from a file, or else from the environment. The two are never mixed.
pub(super) struct Variables(Option<String>);

impl Variables {
    pub(super) const ENVIRONMENT: Self = Variables(None);

    /// Whether they have a key or a role.
    pub(super) fn has_credentials(&self) -> bool {
        self.get("AWS_ACCESS_KEY_ID").is_some() || Role::new("", self).is_some()
    }

    pub(super) fn read(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(file) = file else { return Ok(Variables(None)) };
        let text = read_text(file)
            .with_context(|| format!("backup.credentials_file: {} cannot be read", file.display()))?;
        for (index, line) in lines(&text).enumerate().filter(|(_, line)| !line.is_empty()) {
            let reason = match assignment(line) {
                None => "it is ignored: write NAME=value, in UTF-8",
                Some((_, value)) if without_comment(value) != value && line.ends_with(value) => {
                    "the text after # is part of the secret: put the secret in quotes"
                }
                Some(_) => continue,
            };
            let path = format!("{}:{}", file.display(), index + 1);
            tracing::warn!(%path, reason, "suspicious line in backup.credentials_file");
        }
        Ok(Variables(Some(text)))
    }

    /// A non-empty value. One from a Kubernetes Secret often ends with a line break.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let value = match &self.0 {
            Some(text) => {
                let (_, value) = lines(text).filter_map(assignment).filter(|(key, _)| *key == name).last()?;
                value.to_owned()
            }
            None => std::env::var(name).ok()?.trim().to_owned(),
        };
        Some(value).filter(|value| !value.is_empty())
    }
}

/// PURE: the name and the value in a line that is written for a shell or for systemd.
fn assignment(line: &str) -> Option<(&str, &str)> {
    const QUOTES: [char; 2] = ['"', '\''];
    let (name, value) = line.split_once('=')?;
    let name = name.trim_start_matches("export ").trim();
    let quoted = QUOTES.into_iter().find_map(|quote| value.trim().strip_prefix(quote)?.split_once(quote));
    let value = match quoted {
        Some((inside, rest)) if without_comment(rest).is_empty() => inside,
        // A self-hosted service accepts any secret, and systemd has no comments after a value.
        _ if name == "AWS_SECRET_ACCESS_KEY" => value.trim(),
        _ => without_comment(value).trim(),
    };
    let is_name = name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    is_name.then(|| (name, value.trim_matches(QUOTES)))
}

/// PURE: as in a shell, `#` begins a comment only after whitespace.
fn without_comment(value: &str) -> &str {
    let mut starts = value.match_indices('#').filter_map(|(index, _)| value.get(..index));
    starts.find(|start| start.ends_with(char::is_whitespace)).map_or(value, str::trim_end)
}

/// A service that exchanges the pod's token for credentials.
pub(super) struct Role {
    url: String,
    token_file: String,
    /// The role to assume with STS. The agent of EKS Pod Identity knows the role itself.
    arn: Option<String>,
}

impl Role {
    pub(super) fn new(region: &str, variables: &Variables) -> Option<Self> {
        let variable = |name: &str| variables.get(name);
        let Some(token_file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") else {
            let url = variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")?;
            return Some(Role {
                url,
                token_file: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?,
                arn: None,
            });
        };
        let url = variable("AWS_ENDPOINT_URL_STS").or_else(|| variable("AWS_ENDPOINT_URL"));
        let url = url.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
        Some(Role { url, token_file, arn: Some(variable("AWS_ROLE_ARN")?) })
    }

    /// Reads the token each time, because Kubernetes rotates it.
    fn request(&self) -> anyhow::Result<Request<RequestBody>> {
        let token = read_secret(Path::new(&self.token_file)).context(self.token_file.clone())?;
        let Some(arn) = &self.arn else {
            return Ok(Request::get(&self.url).header(AUTHORIZATION, token).body(empty())?);
        };
        let form = format!(
            "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleSessionName=althing&RoleArn={}&WebIdentityToken={}",
            percent::encode(arn),
            percent::encode(&token)
        );
        let request = Request::post(&self.url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        Ok(request.body(full(form.into()))?)
    }

    /// Gives `signer` new credentials.
    pub(super) async fn renew(&self, http: &HttpClient, signer: &mut Signer) -> anyhow::Result<()> {
        let response = http.fetch(self.request()?, TIMEOUT, MAX_RESPONSE_BYTES).await?;
        let status = response.status();
        let text = String::from_utf8_lossy(response.body());
        ensure!(status.is_success(), "the response is {}", s3::ErrorResponse::parse(status, response.body()));
        // STS responds with XML, and the agent with JSON.
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        let field = |name: &str| {
            let value = json[name].as_str().or_else(|| s3::element_text(&text, name));
            value.map(|value| value.trim().to_owned()).with_context(|| format!("the response has no {name}"))
        };
        let token = field(if self.arn.is_some() { "SessionToken" } else { "Token" })?;
        (signer.key_id, signer.secret) = (field("AccessKeyId")?, field("SecretAccessKey")?.into());
        signer.session_token = Some(token.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_never_shortens_a_secret() {
        assert_eq!(assignment("AWS_REGION=auto # R2"), Some(("AWS_REGION", "auto")));
        for (typed, secret) in
            [("#a", "#a"), ("a #b", "a #b"), ("'a #b' # it's new", "a #b"), ("'a'#b'", "a'#b")]
        {
            assert_eq!(assignment(&format!("AWS_SECRET_ACCESS_KEY={typed}")).unwrap().1, secret);
        }
    }

    #[test]
    fn a_file_may_be_written_for_a_shell_or_for_systemd() {
        let variables = Variables(Some("A=old\nexport A='x/+='\r\n# A=no\nB = \"b\"\nC=\n".to_owned()));
        let values = ["A", "B", "C", "PATH"].map(|name| variables.get(name));
        assert_eq!(values, [Some("x/+=".to_owned()), Some("b".to_owned()), None, None]);
    }
}
