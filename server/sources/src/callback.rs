//! A web service of the operator that checks passwords and knows which users exist.

use std::time::Duration;

use anyhow::Context as _;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Request, Uri};
use serde::{Deserialize, Serialize};

use althing_base::config::HttpSource;
use althing_base::runtime::http_client::{HttpClient, RequestBody, full};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;

use super::name::{is_name_of, local_part};
use super::steps::{Step, quote};
use super::web;

/// The client for one service.
pub struct Callback {
    url: Uri,
    authorization: Option<HeaderValue>,
    client: HttpClient,
}

#[derive(Serialize)]
struct Question<'a> {
    action: &'static str,
    user: &'a str,
    domain: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<&'a str>,
}

/// The status alone is no answer: a proxy's default page would let everybody in.
#[derive(Deserialize)]
struct Answer {
    ok: bool,
    /// The name as the service has stored it.
    user: Option<String>,
}

impl Callback {
    /// Reads the files of the source.
    pub fn load(config: &HttpSource) -> anyhow::Result<Self> {
        let secret = web::read_secret("secret_file", config.secret_file.as_deref())?;
        let header = secret.map(|secret| HeaderValue::from_str(&format!("Bearer {}", secret.expose())));
        Ok(Callback {
            url: config.url.parse().context("url")?,
            authorization: header.transpose().context("secret_file: the secret must be one line of text")?,
            client: web::client(config.ca.as_deref())?,
        })
    }

    fn request(&self, user: &BareJid, password: Option<&Secret>) -> anyhow::Result<Request<RequestBody>> {
        let body = serde_json::to_vec(&Question {
            action: if password.is_some() { "check_password" } else { "user_exists" },
            user: local_part(user),
            domain: user.domain().as_str(),
            password: password.map(Secret::expose),
        })?;
        let mut request = Request::post(self.url.clone()).header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization.clone());
        }
        Ok(request.body(full(body.into()))?)
    }

    /// Asks whether `password` is that of `user`; without a password, whether the user exists.
    pub async fn ask(
        &self,
        user: &BareJid,
        password: Option<&Secret>,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        let failed = |error: anyhow::Error| {
            let cure = "Check url, ca and secret_file in sources.http, and the service's log.";
            Step::unavailable("request", error.to_string(), cure)
        };
        let request = self.request(user, password).map_err(failed)?;
        let body = web::fetch(&self.client, request, time_limit).await.map_err(failed)?;
        steps.push(Step::passed("request", "the service responded"));

        // The answer is not quoted, since an error page can repeat the password.
        let answer = serde_json::from_slice(&body).and_then(|object: serde_json::Map<_, _>| {
            serde_json::from_value::<Answer>(serde_json::Value::Object(object))
        });
        let Ok(answer) = answer else {
            let cure = "The service must respond with {\"ok\": true} or {\"ok\": false}.";
            return Err(Step::unavailable("answer", "the response is not the expected JSON", cure));
        };

        if !answer.ok {
            let cure = "Check the user name and the password in the service.";
            return Err(Step::refused("password", "the service refused the login", cure));
        }
        if let Some(other) = answer.user.filter(|name| !is_name_of(name, user, None)) {
            let text = format!("the service has checked the user \"{}\"", quote(&other));
            return Err(Step::refused(
                "name",
                text,
                "Log in with the name exactly as the service spells it.",
            ));
        }

        steps.push(Step::passed("password", "the service accepts it"));
        Ok(())
    }
}
