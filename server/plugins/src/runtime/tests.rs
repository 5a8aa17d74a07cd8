//! Careless JavaScript must only fail its own call.

use std::sync::LazyLock;

use althing_base::config::Config;
use tokio::sync::Notify;

use super::*;

/// Responds to each request with `true` once it is released.
#[derive(Default)]
struct SlowHost(Notify);

impl Host for SlowHost {
    fn request(self: Arc<Self>, _: &str, _: &Payload) -> BoxFuture<'static, Result<Payload, RequestError>> {
        Box::pin(async move {
            self.0.notified().await;
            Ok("\"true\"".to_owned().into())
        })
    }
}

/// A plug-in whose first handler has this body. The second one awaits the store, and the third one returns at once.
fn start(body: &str) -> Runtime {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(Catalog::default);
    let source = format!(
        "export const manifest = {{ api: 1 }};
        const kept = [];
        export default function (plugin) {{
            plugin.before('login', async () => {{ {body} }});
            plugin.before('login', async () => plugin.refuse(await plugin.store.get('a')));
            plugin.before('login', () => plugin.drop());
        }}"
    );
    let (settings, domains) = Default::default();
    let program = Program {
        name: "test".to_owned(),
        source,
        settings,
        domains,
        catalog: &CATALOG,
        expected: None,
        fixture: None,
    };
    let priority = WorkPriority::of(&Config::default());
    Runtime::start(program, Arc::new(Diagnostics::new("test")), tokio::runtime::Handle::current(), priority)
}

async fn call(
    runtime: &Runtime,
    handler: usize,
    host: Arc<SlowHost>,
    seconds: u64,
) -> Result<String, Failure> {
    let (input, tree, deadline) =
        ("{}".to_owned(), String::new(), Instant::now() + Duration::from_secs(seconds));
    runtime.call(Call { handler, input, tree, host, deadline, cpu_limit: CPU_LIMIT }).await.result
}

#[tokio::test]
async fn a_limit_fails_one_call_and_spares_the_others() {
    for (body, expected) in [
        ("for (;;);", "CPU time"),
        ("for (;;) try { for (;;); } catch {}", "CPU time"),
        ("for (;;) await null;", "CPU time"),
        ("/(a+)+$/.test('a'.repeat(60) + 'b');", "CPU time"),
        ("for (;;) kept.push(new ArrayBuffer(1 << 24));", "memory limit"),
        ("(function recurse() { recurse(); })();", "Maximum call stack size exceeded"),
        ("null.body;", "test.js:4"),
        ("return false;", "must return plugin.refuse()"),
    ] {
        let (runtime, host) = (start(body), Arc::new(SlowHost::default()));
        runtime.loaded(Duration::from_secs(60)).await.unwrap();
        let careless = async {
            let failure = call(&runtime, 0, Arc::default(), 60).await.unwrap_err().to_string();
            assert!(failure.contains(expected), "{body}: {failure}");
            host.0.notify_one();
        };
        let (waiting, ()) = tokio::join!(biased; call(&runtime, 1, Arc::clone(&host), 60), careless);
        assert_eq!(waiting.unwrap(), r#"{"verdict":"refuse","reason":"true"}"#, "{body}");
        assert_eq!(call(&runtime, 2, Arc::default(), 60).await.unwrap(), r#"{"verdict":"drop"}"#, "{body}");
    }
}

#[tokio::test]
async fn a_promise_that_never_settles_frees_its_host() {
    let (runtime, host) = (start("await new Promise(() => {});"), Arc::new(SlowHost::default()));
    runtime.loaded(Duration::from_secs(60)).await.unwrap();
    assert_eq!(call(&runtime, 0, Arc::clone(&host), 1).await, Err(Failure::Deadline));
    let is_freed = async {
        while Arc::strong_count(&host) > 1 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(30), is_freed).await.unwrap();
}

#[tokio::test]
async fn long_calls_run_concurrently_and_end_when_they_are_dropped() {
    const CALLS: usize = 500;
    // Each timer holds the host, like the call and its request.
    let runtime = start("setTimeout(() => {}, 500000); await plugin.store.get('a');");
    let host = Arc::new(SlowHost::default());
    let long = |handler| {
        let (input, tree, host) = ("{}".to_owned(), String::new(), Arc::clone(&host));
        let deadline = Instant::now() + Duration::from_secs(600);
        runtime.call_long(Call { handler, input, tree, host, deadline, cpu_limit: Duration::MAX })
    };
    let until_held = async |count: usize| {
        while Arc::strong_count(&host) != 1 + count {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _ = futures_util::future::join_all((0..CALLS).map(|_| long(0))) => panic!("the calls have ended"),
        waited = timeout(Duration::from_secs(60), until_held(3 * CALLS)) => waited.unwrap(),
    }
    timeout(Duration::from_secs(60), until_held(0)).await.unwrap();
    assert_eq!(long(2).await.result.unwrap(), r#"{"verdict":"drop"}"#);
}

#[tokio::test]
async fn a_loop_that_swallows_interrupts_is_abandoned() {
    let runtime = start("for (;;) new Promise(() => { for (;;); });");
    runtime.loaded(Duration::from_secs(60)).await.unwrap();
    let mut loaded = runtime.status.loaded.subscribe();
    assert!(call(&runtime, 0, Arc::default(), 1).await.is_err());
    let is_parked = loaded.wait_for(|loaded| *loaded == Some(Err(Failure::Stuck)));
    timeout(Duration::from_secs(60), is_parked).await.unwrap().unwrap();
    assert_eq!(call(&runtime, 2, Arc::default(), 60).await, Err(Failure::Stuck));
}
