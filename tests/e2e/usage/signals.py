"""Source code with which a test's program signals its own main thread."""

SIGNAL_MAIN_THREAD = """
import signal, threading, time

signal.signal(signal.SIGURG, lambda number, frame: None)

def signal_main_thread(number):
    main = threading.main_thread().ident
    signal.pthread_kill(main, number)
    while True:
        time.sleep(0.05)
        signal.pthread_kill(main, signal.SIGURG)
"""
"""
Defines a function that sends a signal once, and never returns.

If a signal arrives after the main thread has released the GIL to wait for a lock, but
before it sleeps, Python runs the handler only when something ends that wait. Another
thread often hits that moment, because releasing the GIL is what lets it run. The
function therefore keeps waking the main thread, with a signal that has no other effect.
"""
