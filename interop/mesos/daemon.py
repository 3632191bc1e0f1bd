"""Runs a Mesos master, or an agent of the master whose address is the argument. For Python 2.7; see mesos.ts.

A scheduler driver for the master "local" starts a master and MESOS_NUM_SLAVES agents in its own process. The driver itself
is never started, so it registers no framework. Both read their flags from MESOS_* variables.
"""
import ctypes
import os
import signal
import sys

from mesos.interface import Scheduler, mesos_pb2
from mesos.scheduler import MesosSchedulerDriver, _scheduler

# These are file offsets in release 1.11.0, whose hash mesos.ts checks. `nm` shows them. The variable isn't exported.
LAUNCH, LAUNCH_AT = '_ZN5mesos8internal5local6launchERKNS1_5FlagsEPNS_9allocator9AllocatorE', 0x2437d30
DETECTOR_AT = 0x4cec1b8  # mesos::internal::local::detector

library = ctypes.CDLL(_scheduler.__file__)
is_agent = len(sys.argv) > 1


def some(text):
    """An Option<std::string>: 0 for "some", then the string's pointer, length and capacity."""
    chars = ctypes.create_string_buffer(text)
    option = (ctypes.c_size_t * 5)(0, ctypes.addressof(chars), len(text), len(text))
    option.chars = chars
    return option


# Says who answers /api/v1 and its like. Without this, they would be at /master/api/v1, and the driver would get the rest.
realm = 'mesos-agent' if is_agent else 'mesos-master'
initialize = library['_ZN7process10initializeERK6OptionINSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEEES9_S9_']
initialize(some('slave(1)' if is_agent else 'master'), some(realm + '-readwrite'), some(realm + '-readonly'))

driver = MesosSchedulerDriver(Scheduler(), mesos_pb2.FrameworkInfo(user='', name='unused'), 'local')

if is_agent:
    def upid(text):
        memory = ctypes.create_string_buffer(1024)
        library['_ZN7process4UPIDC1EPKc'](memory, text)
        return memory

    # The master in this process has no registry, so it has ignored the agent. End it, and tell the agent about the real one.
    for name in ['master', 'log-recover(1)']:
        unused = upid('%s@127.0.0.1:%s' % (name, os.environ['LIBPROCESS_PORT']))
        library['_ZN7process9terminateERKNS_4UPIDEb'](unused, True)
        library['_ZN7process4waitERKNS_4UPIDERK8Duration'](unused, ctypes.byref(ctypes.c_int64(10 * 10**9)))
    base = ctypes.cast(library[LAUNCH], ctypes.c_void_p).value - LAUNCH_AT
    appoint = library['_ZN5mesos6master8detector24StandaloneMasterDetector7appointERKN7process4UPIDE']
    appoint(ctypes.c_void_p.from_address(base + DETECTOR_AT), upid('master@' + sys.argv[1]))

signal.signal(signal.SIGINT, signal.SIG_DFL)
while True:
    signal.pause()
