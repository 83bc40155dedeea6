"""Client in the programs that host it: with threads, forks, signals, gevent and gunicorn."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import textwrap
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
from conftest import Broker

import leat

HEAD = """\
import os, signal, sys, threading, time, leat
URL, QUEUE = os.environ["URL"], os.environ["QUEUE"]
client = leat.Client(URL)
def say(text): os.write(1, f"{text}\\n".encode())
"""
DJANGO = """\
import django.conf, django.db
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
def query(): django.db.connection.cursor().execute("select 1")  # Django refuses this in a thread with an event loop
"""
GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"


class Program(subprocess.Popen[str]):
    def line(self) -> str:
        assert self.stdout
        return str(self.stdout.readline()).strip()

    def end(self) -> tuple[int, list[str], str]:
        """Returns the exit status, the remaining lines of output, and the errors."""
        output, errors = self.communicate(timeout=120)
        return self.returncode, output.splitlines(), errors


Start = Callable[..., Program]


@pytest.fixture
def client(broker: Broker, name: str) -> Iterator[leat.Client]:
    with leat.Client(broker.url) as client:
        client.declare(name)
        yield client


@pytest.fixture
def start(broker: Broker, client: leat.Client, name: str, tmp_path: Path) -> Iterator[Start]:
    """Saves a program as app.py, and runs it, or else a command."""
    programs: list[Program] = []

    def start(source: str, first: str = "", command: Sequence[str] = ("app.py",), keep: Sequence[int] = ()) -> Program:
        (tmp_path / "app.py").write_text(first + HEAD + textwrap.dedent(source))
        env = os.environ | {"URL": broker.url, "QUEUE": name, "PYTHONPATH": str(Path(leat.__file__).parents[1])}
        pipe = subprocess.PIPE
        program = Program(
            [sys.executable, "-Wignore::DeprecationWarning", *command],
            cwd=tmp_path, env=env, stdout=pipe, stderr=pipe, text=True, pass_fds=keep, start_new_session=True,
        )  # fmt: skip
        programs.append(program)
        return program

    yield start
    for program in programs:
        with program, suppress(ProcessLookupError):
            os.killpg(program.pid, signal.SIGKILL)


def test_a_publisher_leaves_its_process_alone(start: Start) -> None:
    program = start("""
        import atexit
        atexit.register(lambda: say(client.publish(QUEUE, "at exit")["messageId"] > 0))
        client = leat.Client(URL.replace("127.0.0.1", "localhost"))
        modules = set(sys.modules)
        client.publish(QUEUE, "first")
        assert set(sys.modules) == modules, set(sys.modules) - modules  # a fork could meet an import
        assert threading.active_count() == 1 and "aiohttp" not in sys.modules
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    """)
    assert program.end() == (0, ["True"], "")

    # A handler in Python would not run before the end of the sum.
    program = start("client.publish(QUEUE, 1); say('busy'); sum(range(10**15))")
    assert program.line() == "busy"
    program.terminate()
    assert program.end() == (-signal.SIGTERM, [], "")


@pytest.mark.parametrize("main", ["", "worker.join()"], ids=["main ends", "main waits"])
def test_a_worker_in_a_thread_finishes_its_handler_at_sigterm(
    start: Start, client: leat.Client, name: str, main: str
) -> None:
    client.publish(name, 1)
    program = start(f"""
        def handle(message):
            os.kill(os.getpid(), signal.SIGTERM)
            while not leat._signals.standby.fired:
                time.sleep(0.01)
            say(message.attempt)

        def work():
            while {not main} and threading.main_thread().is_alive():
                time.sleep(0.01)
            leat.Client(URL.replace("127.0.0.1", "localhost")).consume(QUEUE, handle)

        leat._signals.EXIT_WITHIN = 600
        worker = threading.Thread(target=work)
        worker.start()
        {main}
    """)
    assert program.end() == (0, ["1"], "")
    counts = client.call("GET", "/v1/channels/{name}", name=name)["counts"]
    assert counts["ready"] == counts["inFlight"] == counts["dead"] == 0


def test_an_async_worker_outlives_the_main_thread(start: Start, client: leat.Client, name: str) -> None:
    client.publish(name, 1)
    client.declare(name + ".stream", kind="stream", policy={"versioned": True})
    program = start("""
        import asyncio

        async def work():
            while threading.main_thread().is_alive():
                time.sleep(0.01)
            async with leat.AsyncClient(URL.replace("127.0.0.1", "localhost")) as client:
                await client.update(QUEUE + ".stream", "key", lambda _: [1])
                await client.consume(QUEUE, handle)

        def handle(message):
            say(message.attempt)
            raise leat.Stop

        threading.Thread(target=asyncio.run, args=[work()]).start()
    """)
    assert program.end() == (0, ["1"], "")


def test_sigterm_ends_a_program_that_does_more_than_consume(start: Start, client: leat.Client, name: str) -> None:
    client.publish(name, 1)
    program = start("""
        def handle(message):
            os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(0.3)
            say("handled")

        leat._signals.EXIT_WITHIN = 0
        threading.Thread(target=client.consume, args=(QUEUE, handle), daemon=True).start()
        time.sleep(600)
    """)
    assert program.end() == (-signal.SIGTERM, ["handled"], "")


@pytest.mark.parametrize("before", ["", "client.consume(QUEUE, stop)"], ids=["first worker", "after one in main"])
def test_sigterm_needs_no_help_from_the_main_thread(start: Start, client: leat.Client, name: str, before: str) -> None:
    for n in range(3):
        client.publish(name, n)
    program = start(f"""
        import psycopg2

        def stop(_):
            raise leat.Stop

        def handle(message):
            cursor = psycopg2.connect(database).cursor()
            while cursor.execute("select from pg_locks where objid = %s and not granted", key) or not cursor.rowcount:
                time.sleep(0.01)
            os.kill(os.getpid(), signal.SIGTERM)
            while not all(reader.stopped.done() for reader in leat._signals.readers):
                time.sleep(0.01)
            say("handled")

        {before}
        database, key = client.call("GET", "/v1/status")["databaseUrl"], [os.getpid()]
        leat._signals.EXIT_WITHIN = 0
        threading.Thread(target=client.consume, args=(QUEUE, handle), daemon=True).start()
        for cursor in [psycopg2.connect(database).cursor() for _ in range(2)]:
            cursor.execute("select pg_advisory_lock(%s)", key)  # the second one waits in C for ever
    """)
    assert program.end() == (-signal.SIGTERM, ["handled"], "")


@pytest.mark.parametrize("owner", ["asyncio", "C"])
def test_a_worker_in_a_thread_leaves_sigterm_to_its_host(
    start: Start, client: leat.Client, name: str, owner: str
) -> None:
    client.publish(name, 1)
    program = start(f"""
        import asyncio, ctypes

        async def main():
            loop, handled, noticed = asyncio.get_running_loop(), threading.Event(), asyncio.Event()
            if {owner == "C"}:  # before the worker starts, as in uWSGI
                handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(lambda _: noticed.set())
                ctypes.CDLL(None).signal(signal.SIGTERM, handler)
            worker = threading.Thread(target=client.consume, args=(QUEUE, lambda _: handled.set()))
            worker.start()
            handled.wait()
            if {owner == "asyncio"}:  # afterwards, as in uvicorn
                assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and signal.set_wakeup_fd(-1) == -1
                loop.add_signal_handler(signal.SIGTERM, noticed.set)
            ctypes.CDLL(None)["raise"](signal.SIGTERM)
            await noticed.wait()
            say((worker.is_alive(), leat._signals.standby.fired))
            client.close()

        asyncio.run(main())
    """)
    assert program.end() == (0, ["(True, False)"], "")


def test_a_program_keeps_its_own_handler_of_sigterm(start: Start, client: leat.Client, name: str) -> None:
    client.publish(name, 1)
    program = start("""
        assert signal.signal(signal.SIGTERM, lambda *_: (client.publish(QUEUE, 2), client.close())) is signal.SIG_DFL
        worker = threading.Thread(
            target=client.consume, args=(QUEUE, lambda m: m.payload == 1 and os.kill(os.getpid(), signal.SIGTERM))
        )
        worker.start()
        worker.join()
        say(leat._signals.standby.fired)
    """)
    assert program.end() == (0, ["False"], "")


def test_forked_children_publish_and_consume_beside_their_parent(start: Start) -> None:
    program = start("""
        def in_child(work):
            if not (child := os.fork()):
                signal.alarm(60)
                work()
                sys.exit()  # finalizes what the child has inherited
            return child

        def stop(_):
            raise leat.Stop

        def report():
            while not done.is_set():
                client.publish(QUEUE + ".progress", 0)

        client.declare(QUEUE + ".progress")
        done, handled = threading.Event(), threading.Semaphore(0)
        threads = [threading.Thread(target=report) for _ in range(3)]
        threads.append(threading.Thread(target=client.consume, args=(QUEUE, lambda _: handled.release())))
        for thread in threads:
            thread.start()
        client.publish(QUEUE, "before")
        handled.acquire()

        publish, consume = lambda: client.publish(QUEUE, 1), lambda: client.consume(QUEUE + ".progress", stop)
        for work in lambda: None, consume, *[publish] * 5:
            assert os.waitpid(in_child(work), 0)[1] == 0
        for _ in range(5):
            assert handled.acquire(timeout=30)
            os.kill(child := in_child(lambda: time.sleep(600)), signal.SIGTERM)
            assert os.waitpid(child, 0)[1] == signal.SIGTERM
        done.set()
        client.close()
    """)
    assert program.end() == (0, [], "")  # a lost connection would be logged


def test_under_gevent_handlers_are_greenlets_of_the_program(start: Start) -> None:
    program = start(
        """
        import gevent.queue, _thread
        results, home = gevent.queue.Queue(), _thread.get_native_id()

        def handle(message):
            query()
            client.declare(QUEUE)  # on a connection that other greenlets have used
            results.put(_thread.get_native_id())

        worker = gevent.spawn(client.consume, QUEUE, handle, concurrency=4)
        gevent.joinall([gevent.spawn(client.publish, QUEUE, n) for n in range(20)], raise_error=True)
        for _ in range(20):
            assert results.get(timeout=60) == home
            query()
        os.kill(os.getpid(), signal.SIGTERM)
        worker.get(timeout=60)
        """,
        first=GEVENT + DJANGO,
    )
    assert program.end() == (0, [], "")


def test_under_gevent_a_subscription_shares_its_thread_and_stops_within_a_run(start: Start) -> None:
    program = start(
        """
        import gevent, _thread
        from leat._signals import readers
        stream, seen, turns, home = QUEUE + ".stream", [], [], _thread.get_native_id()

        def handle(message):
            query()
            assert _thread.get_native_id() == home
            seen.append(message.offset)
            if message.offset == 10:
                gevent.spawn(lambda: turns.append(len(seen)))
            if 10 <= message.offset < 20:
                gevent.monkey.get_original("time", "sleep")(0.001)  # does not yield
            if message.offset == 50:
                os.kill(os.getpid(), signal.SIGTERM)
                while not all(reader.is_ending() for reader in readers):
                    time.sleep(0.001)

        client.declare(stream, kind="stream")
        client.transact({"publish": [{"channel": stream, "messages": [{"payload": n} for n in range(100)]}]})
        gevent.spawn(client.subscribe, stream, handle, point="p", concurrency=2).get(timeout=60)
        assert seen == list(range(51)) and turns[0] < 20, (seen, turns)
        assert client.call("GET", "/v1/streams/{name}/points/p", name=stream)["next"] == 51
        """,
        first=GEVENT + DJANGO,
    )
    assert program.end() == (0, [], "")


@pytest.mark.parametrize("kind", ["sync", "gevent"])
def test_gunicorn_publishes_and_consumes_after_its_fork(start: Start, kind: str) -> None:
    application = """
        import queue
        client.declare(QUEUE)  # in the master

        def application(_, respond):
            handled = queue.Queue()

            def handle(message):
                query()
                handled.put(message.payload.encode())
                raise leat.Stop

            worker = threading.Thread(target=client.consume, args=(QUEUE, handle))
            worker.start()
            client.publish(QUEUE, "welcome")
            query()
            worker.join()
            respond("200 OK", [])
            return [handled.get_nowait()]
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = "-m", "gunicorn", "--preload", "--timeout=0", "-k", kind, "-b", f"fd://{listener.fileno()}", "app"
        # Patch first, as gevent demands of an application that is loaded before the fork.
        first = (GEVENT if kind == "gevent" else "") + DJANGO
        program = start(application, first=first, command=command, keep=(listener.fileno(),))
        for _ in range(2):
            with urlopen(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=120) as response:
                assert response.read() == b"welcome"
    program.terminate()
    status, _, errors = program.end()
    assert status == 0 and "Traceback" not in errors, errors


def test_a_message_is_not_to_blame_for_a_lack_of_threads(
    client: leat.Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, attempts = threading.Thread.start, []

    def start_only_the_loop(thread: threading.Thread) -> None:
        if threading.current_thread() is not threading.main_thread():
            raise RuntimeError("can't start new thread")
        start(thread)

    def handle(message: leat.Message) -> None:
        attempts.append(message.attempt)
        raise leat.Stop

    client.publish(name, 1)
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="can't start new thread"):
        patch.setattr(threading.Thread, "start", start_only_the_loop)
        client.consume(name, handle)
    client.consume(name, handle)
    assert attempts == [1]
