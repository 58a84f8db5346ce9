"""Makes Python on Linux behave as on macOS, as far as meshd can notice the difference.

The kernel is still Linux, and Trio still waits with epoll instead of kqueue. So a test that passes here may fail on a Mac.

Sources: the platform conditions of typeshed; ``uipc_socket.c``, ``uipc_usrreq.c``, ``in_pcb.c``, ``sys_generic.c`` and
``kern_resource.c`` of XNU 11417 (macOS 15).
"""

import errno
import fcntl
import functools
import os
import resource
import select
import selectors
import signal
import socket
import struct
import sys
import sysconfig
import time
import types

LINUX = types.SimpleNamespace(**{**vars(select), **vars(socket), **vars(resource), "ioctl": fcntl.ioctl})
"""The names before the changes."""
MISSING_PREFIXES = {
    os: "EFD_ GRND_ MFD_ O_LARGEFILE O_NOATIME O_PATH O_TMPFILE P_PIDFD RWF_ SPLICE_ ST_NOEXEC copy_file_range eventfd "
    "fdatasync getrandom getres getxattr listxattr memfd_ pidfd_ pipe2 posix_fa removexattr sched_geta sched_set setns "
    "setres setxattr splice timerfd_ unshare",
    socket: "AF_NETLINK AF_PACKET IP_BIND_ IP_TRANSPARENT MSG_CMSG_ MSG_ERRQUEUE MSG_MORE NETLINK_ SCM_CREDENTIALS "
    "SOCK_CLOEXEC SOCK_NONBLOCK SO_BINDTO SO_DOMAIN SO_MARK SO_PASS SO_PEER SO_PROTOCOL TCP_CORK TCP_DEFER_ TCP_INFO "
    "TCP_KEEPIDLE TCP_QUICKACK TCP_SYNCNT TCP_USER_",
    signal: "SIGCLD SIGPOLL SIGPWR SIGRT SIGSTKFLT pidfd_ sigtimedwait sigwaitinfo",
    time: "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
    fcntl: "F_ADD_SEALS F_GETPIPE_SZ F_SETPIPE_SZ",
    errno: "EBADFD ECOMM ENOKEY ENONET EREMOTEIO ERESTART EUCLEAN",
    resource: "RLIMIT_NICE RLIMIT_RT RUSAGE_THREAD prlimit",
}
MISSING_DIRECTORIES = ("/proc/", "/sys/", "/run/", "/dev/shm/")
MISSING_C_FUNCTIONS = {"capget", "capset", "fanotify_init", "malloc_trim", "prctl", "setns", "syscall", "unshare"}
HOSTNAME = "Build-MacBook-Pro.local"
DEFAULT_OPEN_FILES = 256
MAX_SOCKET_PATH_LENGTH = 103
UNIX_BUFFER_SIZE = 8192

SIOCOUTQ, SIOCGIFADDR = 0x5411, 0x8915
TCP_KEEPALIVE, SO_NWRITE, SOL_LOCAL, LOCAL_PEERCRED, LOCAL_PEERPID = 0x10, 0x1024, 0, 1, 2
COMMON_OPTIONS = {
    (level, getattr(socket, name))
    for level, names in {
        socket.SOL_SOCKET: "SO_ERROR SO_KEEPALIVE SO_LINGER SO_RCVBUF SO_REUSEADDR SO_REUSEPORT SO_SNDBUF SO_TYPE",
        socket.IPPROTO_TCP: "TCP_KEEPCNT TCP_KEEPINTVL TCP_MAXSEG TCP_NODELAY TCP_NOTSENT_LOWAT",
        socket.IPPROTO_IP: "IP_TTL",
        socket.IPPROTO_IPV6: "IPV6_UNICAST_HOPS IPV6_V6ONLY",
    }.items()
    for name in names.split()
}

kernel = socket.SocketType
"""The base class, whose methods stay those of Linux."""


def os_error(number, *filename):
    return OSError(number, os.strerror(number), *filename)


def replaces(owner, name):
    """The decorated function gets the original one as its first argument."""

    def replace(function):
        original = getattr(owner, name)
        replacement = functools.wraps(original)(lambda *args, **kwargs: function(original, *args, **kwargs))
        setattr(owner, name, replacement)
        for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
            if original in functions:
                functions.add(replacement)
        return function

    return replace


def remove_names(module, prefixes):
    for name in [name for name in vars(module) if name.startswith(tuple(prefixes.split()))]:
        delattr(module, name)
        if name in getattr(module, "__all__", ()):
            module.__all__.remove(name)


# Files and libraries.


def check_path(path):
    if isinstance(path, (str, bytes, os.PathLike)) and f"{os.fsdecode(path)}/".startswith(MISSING_DIRECTORIES):
        raise os_error(errno.ENOENT, path)


def audit(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"}:
        check_path(arguments[0])
    elif event == "ctypes.dlopen" and ".so." in str(arguments[0]):
        raise OSError(f"dlopen({arguments[0]}): no such file")
    elif event == "ctypes.dlsym" and arguments[1] in MISSING_C_FUNCTIONS:
        raise AttributeError(f"dlsym({arguments[1]}): symbol not found")


@replaces(os, "stat")
@replaces(os, "lstat")
@replaces(os, "readlink")
def inspect_path(original, path, **options):
    check_path(path)
    return original(path, **options)


@replaces(os, "access")
def access(original, path, *arguments, **options):
    try:
        check_path(path)
    except FileNotFoundError:
        return False
    return original(path, *arguments, **options)


@replaces(resource, "getrlimit")
def getrlimit(original, kind):
    soft, hard = original(kind)
    return soft, resource.RLIM_INFINITY if kind == resource.RLIMIT_NOFILE else hard


@replaces(resource, "setrlimit")
def setrlimit(original, kind, limits):
    if kind == resource.RLIMIT_NOFILE and limits[1] == resource.RLIM_INFINITY:
        hard = LINUX.getrlimit(kind)[1]
        limits = (hard if limits[0] == resource.RLIM_INFINITY else min(limits[0], hard), hard)
    original(kind, limits)


@replaces(fcntl, "ioctl")
def ioctl(original, descriptor, request, *arguments):
    if request in {SIOCOUTQ, SIOCGIFADDR}:
        raise os_error(errno.ENOTTY)
    return original(descriptor, request, *arguments)


class Poll:
    """Reports nothing about a descriptor without a requested event, and the end of a peer's stream as POLLHUP."""

    def __init__(self):
        self._poll = LINUX.poll()
        self.unregister = self._poll.unregister

    def register(self, descriptor, events=select.POLLIN | select.POLLOUT):
        if events & (select.POLLIN | select.POLLOUT):
            self._poll.register(descriptor, events | (LINUX.POLLRDHUP if events & select.POLLIN else 0))

    def poll(self, timeout=None):
        return [
            (descriptor, events & ~LINUX.POLLRDHUP | (select.POLLHUP if events & LINUX.POLLRDHUP else 0))
            for descriptor, events in self._poll.poll(timeout)
        ]


# Sockets.


def has_ended(sock):
    """Whether both directions have ended, usually by a reset."""
    poll, ended = LINUX.poll(), LINUX.POLLHUP | LINUX.POLLRDHUP
    poll.register(sock, ended)
    return any(events & ended == ended for _, events in poll.poll(0))


def linux_option(level, option):
    if (level, option) == (socket.IPPROTO_TCP, TCP_KEEPALIVE):
        return level, LINUX.TCP_KEEPIDLE
    if (level, option) not in COMMON_OPTIONS:
        raise os_error(errno.ENOPROTOOPT)
    return level, option


@replaces(socket.socket, "__init__")
def create(original, sock, family=-1, type=-1, proto=-1, fileno=None):
    if family == LINUX.AF_NETLINK or (family, type) == (socket.AF_UNIX, socket.SOCK_SEQPACKET):
        raise os_error(errno.EPROTONOSUPPORT)
    original(sock, family, type, proto, fileno)
    if sock.family == socket.AF_UNIX:
        kernel.setsockopt(sock, socket.SOL_SOCKET, socket.SO_SNDBUF, UNIX_BUFFER_SIZE)


@replaces(socket.socket, "setsockopt")
def setsockopt(original, sock, level, option, *value):
    if sock.fileno() >= 0 and has_ended(sock):
        raise os_error(errno.EINVAL)
    original(sock, *linux_option(level, option), *value)


@replaces(socket.socket, "getsockopt")
def getsockopt(original, sock, level, option, *size):
    if (level, option) == (socket.SOL_SOCKET, SO_NWRITE):
        return int.from_bytes(LINUX.ioctl(sock, SIOCOUTQ, bytes(4)), sys.byteorder)
    if sock.family != socket.AF_UNIX or level != SOL_LOCAL:
        return original(sock, *linux_option(level, option), *size)
    process, user, group = struct.unpack("iII", original(sock, socket.SOL_SOCKET, LINUX.SO_PEERCRED, 12))
    if option == LOCAL_PEERCRED:
        return struct.pack("IIh16I", 0, user, 1, group, *[0] * 15)[: size[0]]
    if option == LOCAL_PEERPID and not has_ended(sock):
        return struct.pack("i", process)
    raise os_error(errno.ENOTCONN)


@replaces(socket.socket, "accept")
def accept(original, listener):
    sock, peer = original(listener)
    return sock, None if sock.family != socket.AF_UNIX and has_ended(sock) else peer


def check_unix_address(address):
    path = os.fsencode(address)
    if len(path) > MAX_SOCKET_PATH_LENGTH:
        raise OSError("AF_UNIX path too long")
    if path[:1] in {b"", b"\0"}:
        raise os_error(errno.ENOENT)


@replaces(socket.socket, "connect")
def connect(original, sock, address):
    if sock.family == socket.AF_UNIX:
        check_unix_address(address)
    original(sock, address)


@replaces(socket.socket, "connect_ex")
def connect_ex(original, sock, address):
    return errno.ENOENT if sock.family == socket.AF_UNIX and address[:1] == "\0" else original(sock, address)


def has_listener(family, host, port):
    """Whether a socket listens at exactly this address. For IPv4, one for all IPv6 addresses counts as 0.0.0.0."""
    words = struct.iter_unpack("=I", socket.inet_pton(family, host or ("::", "0.0.0.0")[family == socket.AF_INET]))
    address = "".join(f"{word:08X}" for (word,) in words)
    addresses = {address, "0" * 32} if address == "0" * 8 else {address}
    for table in ("tcp", "tcp6"):
        # The path avoids `check_path`.
        with open(f"/./proc/thread-self/net/{table}") as file:  # noqa: PTH123
            rows = (line.split() for line in file)
            if any(row[3] == "0A" and row[1] in {f"{each}:{port:04X}" for each in addresses} for row in rows):
                return True
    return False


@replaces(socket.socket, "bind")
def bind(original, sock, address):
    if sock.family == socket.AF_UNIX:
        check_unix_address(address)
    elif address[0].removeprefix("::ffff:").startswith("127.") and not address[0].endswith("127.0.0.1"):
        raise os_error(errno.EADDRNOTAVAIL)
    try:
        original(sock, address)
    except OSError as error:
        # With SO_REUSEADDR, one address and all addresses of a port are no conflict. Linux needs SO_REUSEPORT for this.
        reuses = sock.family != socket.AF_UNIX and sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)
        if error.errno != errno.EADDRINUSE or not reuses or has_listener(sock.family, *address[:2]):
            raise
        kernel.setsockopt(sock, socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        original(sock, address)


@replaces(socket.socket, "listen")
def listen(original, sock, *backlog):
    original(sock, *backlog)
    if sock.family != socket.AF_UNIX:
        # See `bind`.
        kernel.setsockopt(sock, socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def install():
    sysconfig.get_config_vars()
    for module, prefixes in MISSING_PREFIXES.items():
        remove_names(module, prefixes)
    socket.TCP_KEEPALIVE = TCP_KEEPALIVE
    socket.gethostname = lambda: HOSTNAME
    signal.valid_signals = lambda: set(map(signal.Signals, range(1, 32)))

    # These modules choose their implementation when they are loaded, and would need the kernel of macOS.
    import shutil  # noqa: F401

    import trio

    trio._core._io_epoll.select = selectors.select = LINUX
    remove_names(select, "EPOLL POLLRDHUP epoll")
    remove_names(os, "waitid")
    select.poll = Poll
    sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxies=dict, _get_proxy_settings=dict)
    sys.platform = "darwin"
    sys.addaudithook(audit)
    # Child processes inherit the limit.
    if "SIMULATED_MACOS" not in os.environ:
        os.environ["SIMULATED_MACOS"] = "1"
        resource.setrlimit(resource.RLIMIT_NOFILE, (DEFAULT_OPEN_FILES, resource.RLIM_INFINITY))


if sys.platform == "linux":
    install()
