//! The scripts that are compiled when a plug-in first needs them, and the native functions below the web standards.

use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use rquickjs::context::EvalOptions;
use rquickjs::convert::List;
use rquickjs::{Ctx, Error, Exception, Function, Object, Result, TypedArray};
use url::{Url, quirks};

use super::buffer::Buffer;

/// Each evaluates to a function, which `globals.js` calls once.
const SCRIPTS: &[(&str, &str)] = &[
    ("bots", include_str!("bots.js")),
    ("clone", include_str!("web/clone.js")),
    ("commands", include_str!("commands.js")),
    ("crypto", include_str!("web/crypto.js")),
    ("encoding", include_str!("web/encoding.js")),
    ("events", include_str!("web/events.js")),
    ("fetch", include_str!("web/fetch.js")),
    ("pipes", include_str!("web/pipes.js")),
    ("store", include_str!("store.js")),
    ("streams", include_str!("web/streams.js")),
    ("timers", include_str!("web/timers.js")),
    ("url", include_str!("web/url.js")),
    ("xml", include_str!("xml.js")),
];

/// Evaluates one of the server's scripts. Stack traces omit its frames.
pub(super) fn compile<'js>(ctx: &Ctx<'js>, name: &str, source: &str) -> Result<Function<'js>> {
    let mut options = EvalOptions::default();
    options.filename = Some(format!("<{name}>"));
    ctx.eval_with_options(source, options)
}

/// Defines the web standards that need no server. Returns the object that the scripts share, to which the prelude adds.
pub(crate) fn install<'js>(ctx: &Ctx<'js>) -> Result<Object<'js>> {
    compile(ctx, "globals", include_str!("web/globals.js"))?.call((Function::new(ctx.clone(), script)?,))
}

fn script<'js>(ctx: Ctx<'js>, name: String) -> Result<Function<'js>> {
    match SCRIPTS.iter().find(|(own, _)| *own == name) {
        Some((name, source)) => compile(&ctx, name, source),
        None if name == "native" => Function::new(ctx, native),
        None => Err(Exception::throw_internal(&ctx, &format!("no script is named {name}"))),
    }
}

fn native<'js>(ctx: Ctx<'js>) -> Result<Object<'js>> {
    let encode = |ctx: Ctx<'js>, text: String| TypedArray::<u8>::new_copy(ctx, text);
    let decode =
        |data: Buffer, is_last: bool, is_fatal: bool| decode_utf8(&data.0, is_last, is_fatal).map(List);
    let random = |ctx: Ctx<'js>, length: u32| {
        let mut random = vec![0; length as usize];
        SystemRandom::new().fill(&mut random).map_err(|_| Error::Unknown)?;
        TypedArray::<u8>::new_copy(ctx, random)
    };
    let digest = |ctx: Ctx<'js>, hash: String, data: Buffer| {
        let digest = ring::digest::digest(algorithm(&hash)?.digest_algorithm(), &data.0);
        TypedArray::<u8>::new_copy(ctx, digest)
    };
    let sign = |ctx: Ctx<'js>, hash: String, key: Buffer, data: Buffer| {
        TypedArray::<u8>::new_copy(ctx, hmac::sign(&hmac_key(&hash, &key.0)?, &data.0))
    };
    let verify = |hash: String, key: Buffer, data: Buffer, tag: Buffer| -> Result<bool> {
        Ok(hmac::verify(&hmac_key(&hash, &key.0)?, &data.0, &tag.0).is_ok())
    };
    let parse_query =
        |query: String| Vec::from_iter(form_urlencoded::parse(query.as_bytes()).into_owned().map(List));

    let native = Object::new(ctx.clone())?;
    native.set("encode", Function::new(ctx.clone(), encode)?)?;
    native.set("decode", Function::new(ctx.clone(), decode)?)?;
    native.set("random", Function::new(ctx.clone(), random)?)?;
    native.set("digest", Function::new(ctx.clone(), digest)?)?;
    native.set("sign", Function::new(ctx.clone(), sign)?)?;
    native.set("verify", Function::new(ctx.clone(), verify)?)?;
    native.set("parseQuery", Function::new(ctx.clone(), parse_query)?)?;
    native.set("parseUrl", Function::new(ctx.clone(), parse_url)?)?;
    native.set("changeUrl", Function::new(ctx, change_url)?)?;
    Ok(native)
}

fn algorithm(hash: &str) -> Result<hmac::Algorithm> {
    match hash {
        "SHA-1" => Ok(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        "SHA-256" => Ok(hmac::HMAC_SHA256),
        "SHA-384" => Ok(hmac::HMAC_SHA384),
        "SHA-512" => Ok(hmac::HMAC_SHA512),
        _ => Err(Error::new_from_js("string", "hash")),
    }
}

fn hmac_key(hash: &str, key: &[u8]) -> Result<hmac::Key> {
    Ok(hmac::Key::new(algorithm(hash)?, key))
}

/// PURE: the text, and the number of bytes at the end that the next chunk may complete. `None` for a fatal error.
fn decode_utf8(data: &[u8], is_last: bool, is_fatal: bool) -> Option<(String, usize)> {
    let mut text = String::new();
    let mut rest = data;
    loop {
        let error = match str::from_utf8(rest) {
            Ok(valid) => return Some((text + valid, 0)),
            Err(error) => error,
        };
        let (valid, invalid) = rest.split_at(error.valid_up_to());
        text += &String::from_utf8_lossy(valid);
        rest = match error.error_len() {
            None if !is_last => return Some((text, invalid.len())),
            _ if is_fatal => return None,
            length => invalid.split_at(length.unwrap_or(invalid.len())).1,
        };
        text.push(char::REPLACEMENT_CHARACTER);
    }
}

/// In the order of `PARTS` in `url.js`.
fn url_parts(url: &Url) -> Vec<String> {
    use quirks::{hash, host, hostname, href, password, pathname, port, protocol, search, username};
    let parts: [fn(&Url) -> &str; 10] =
        [href, protocol, username, password, host, hostname, port, pathname, search, hash];
    parts.iter().map(|part| part(url).to_owned()).chain([quirks::origin(url)]).collect()
}

fn parse_url(text: String, base: Option<String>) -> Option<Vec<String>> {
    let base = base.as_deref().map(Url::parse).transpose().ok()?;
    Url::options().base_url(base.as_ref()).parse(&text).ok().as_ref().map(url_parts)
}

/// `None` if the value is invalid, which the setters ignore (URL Standard §6.1).
fn change_url(href: String, part: String, value: String) -> Option<Vec<String>> {
    let mut url = Url::parse(&href).ok()?;
    match part.as_str() {
        "protocol" => quirks::set_protocol(&mut url, &value).ok()?,
        "username" => quirks::set_username(&mut url, &value).ok()?,
        "password" => quirks::set_password(&mut url, &value).ok()?,
        "host" => quirks::set_host(&mut url, &value).ok()?,
        "hostname" => quirks::set_hostname(&mut url, &value).ok()?,
        "port" => quirks::set_port(&mut url, &value).ok()?,
        "pathname" => quirks::set_pathname(&mut url, &value),
        "search" => quirks::set_search(&mut url, &value),
        _ => quirks::set_hash(&mut url, &value),
    }
    Some(url_parts(&url))
}
