//! The download of a user's own data (XEP-0227). Its pages are read as fast as the browser receives them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use althing_admin::operations::{Error, record_own_action};
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_engine::core::context::NodeContext;
use althing_transfer::{PersonalPage, personal_page};

use super::account::{Session, authorize};
use super::{Answer, Exchange, too_many, unavailable};
use crate::router::with;

/// Concurrent downloads on a node: more than one user can start within [`MAX_DURATION`].
const MAX_DOWNLOADS: usize = 8;
const USER_RATE: Rate = Rate::per_hour(3, 3);
const MAX_DURATION: Duration = Duration::from_hours(1);

pub(super) struct Limits {
    users: Limiter,
    permits: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { users: Limiter::default(), permits: Arc::new(Semaphore::new(MAX_DOWNLOADS)) }
    }
}

struct Download {
    node: Arc<NodeContext>,
    session: Session,
    next: Option<String>,
    started: Instant,
    _permit: OwnedSemaphorePermit,
}

pub(super) async fn start(exchange: &mut Exchange) -> Answer {
    let session = authorize(exchange).await?;
    let node = Arc::clone(&exchange.node);
    let limits = &exchange.console.portal.exports;
    let permit = Arc::clone(&limits.permits)
        .try_acquire_owned()
        .map_err(|_| unavailable("too many exports are running"))?;
    if !limits.users.admit(&session.user, USER_RATE) {
        return Err(too_many("You have downloaded your data several times. Try again in an hour."));
    }
    // The first page is read before the response begins, so most failures get an error page.
    let first = personal_page(&node, session.user.clone(), None, false).await.map_err(unavailable);
    record_own_action(&node, &session.user, "export_user", first.as_ref().err()).await;
    let PersonalPage { xml, next } = first?;
    let download = Download { node, session, next, started: Instant::now(), _permit: permit };
    let pages = stream::iter([Ok(xml)]).chain(stream::try_unfold(download, read_page));
    let frames = pages.map_ok(|xml| Frame::data(Bytes::from(xml))).map_err(io::Error::other);
    exchange.download = Some(StreamBody::new(frames).boxed_unsync());
    let response = with(Response::default(), CONTENT_TYPE, "application/octet-stream");
    Ok(with(response, CONTENT_DISPOSITION, "attachment; filename=\"account.xml\""))
}

/// An error aborts the response, so the browser reports a failed download.
async fn read_page(download: Download) -> Result<Option<(String, Download)>, Error> {
    let Download { node, session, next: Some(after), started, .. } = &download else { return Ok(None) };
    if started.elapsed() > MAX_DURATION || !session.is_valid(node).await? {
        return Err(unavailable("an export took too long, or its user lost access"));
    }
    let page =
        personal_page(node, session.user.clone(), Some(after.clone()), false).await.map_err(unavailable)?;
    Ok(Some((page.xml, Download { next: page.next, ..download })))
}
