// Timers (HTML Standard §8.6). Each is a request of the call that starts it, and ends with that call.
({ send, cancel, currentCall, warn }) => {
  let lastId = 0;
  const timers = new Map();

  function arm(timer) {
    const slot = { timer };
    const drop = (error) => {
      timers.delete(slot.timer.id);
      if (timer.kind === "sleep" && error?.name !== "AbortError") warn("a timer was dropped, because it was due after its handler's time limit: use plugin.every()");
    };
    slot.request = send(timer.kind, timer.delay, () => fire(slot), drop);
    timers.set(timer.id, Object.assign(timer, { slot, call: currentCall(), due: Date.now() + timer.delay }));
  }

  function fire(slot) {
    const own = slot.timer;
    let first = own;
    for (const other of timers.values()) {
      if (other.call === own.call && other.kind === own.kind && (other.due - first.due || other.id - first.id) < 0) first = other;
    }
    // Requests that end together arrive in any order. So the timer that was due first runs now, and leaves its request to this one.
    own.slot = Object.assign(first.slot, { timer: own });
    timers.delete(first.id);
    if (first.repeats) {
      try {
        arm(first);
      } catch (error) {
        warn(`an interval was stopped: ${error.message}`);
      }
    }
    // An exception is logged like that of any promise that nothing awaits.
    new Promise((resolve) => resolve(first.run()));
  }

  const starter = (kind, repeats) => (callback, delay, ...values) => {
    if (typeof callback !== "function") throw new TypeError("a timer needs a function");
    const id = ++lastId;
    // Packages start timers for their housekeeping, which must not keep a plug-in from loading.
    if (!currentCall()) {
      warn("a timer was dropped, because it was started while the plug-in loads: use plugin.every()");
      return id;
    }
    // Unlike in a browser, a delay of more than 24 days does not overflow.
    arm({ id, kind, repeats, delay: Math.min(Math.ceil(Math.max(delay, 0)) || 0, 2 ** 31), run: () => callback(...values) });
    return id;
  };

  function clear(id) {
    if (timers.has(id)) cancel(timers.get(id).slot.request);
    timers.delete(id);
  }

  return { setTimeout: starter("sleep"), setInterval: starter("sleep", true), setWeakTimeout: starter("timeout"), clearTimeout: clear, clearInterval: clear };
};
