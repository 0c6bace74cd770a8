//go:build linux

package sys

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// filter is a seccomp(2) program. Its input is the system call number, the architecture and the arguments, of which it
// examines only the lower 32 bits.
type filter []unix.SockFilter

const (
	dataNumber       = 0
	dataArchitecture = 4
	dataArgument0    = 16
	dataArgument1    = 24
)

const (
	allow = unix.SECCOMP_RET_ALLOW
	// namespaces are the clone flags that create a namespace.
	namespaces = unix.CLONE_NEWNS | unix.CLONE_NEWCGROUP | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC | unix.CLONE_NEWUSER |
		unix.CLONE_NEWPID | unix.CLONE_NEWNET
	// otherABI marks the x32 ABI, which offers a second number for every x86-64 call.
	otherABI = 0x40000000
	typeMask = 0xf // of a socket type; the higher bits are flags
)

func refuse(err unix.Errno) uint32 { return unix.SECCOMP_RET_ERRNO | uint32(err) }

// architecture returns the audit architecture of this build, or 0 if it is unknown, in which case no filter works.
func architecture() uint32 {
	return map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]
}

func (f *filter) load(offset uint32) {
	*f = append(*f, unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset})
}

// when emits code that returns verdict if the loaded value satisfies the comparison with k.
func (f *filter) when(comparison uint16, k, verdict uint32) {
	*f = append(*f, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_K | comparison, K: k, Jf: 1})
	f.end(verdict)
}

// unless emits code that returns verdict if the loaded value is not k.
func (f *filter) unless(k, verdict uint32) {
	*f = append(*f, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_K | unix.BPF_JEQ, K: k, Jt: 1})
	f.end(verdict)
}

func (f *filter) end(verdict uint32) {
	*f = append(*f, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: verdict})
}

// filter returns the seccomp program for c.
func (c Confinement) filter() filter {
	var f filter
	f.load(dataArchitecture)
	f.unless(architecture(), refuse(unix.EPERM))
	f.load(dataNumber)
	f.when(unix.BPF_JGE, otherABI, refuse(unix.EPERM))
	for _, number := range []uint32{
		unix.SYS_UNSHARE, unix.SYS_SETNS, unix.SYS_PTRACE, unix.SYS_PROCESS_VM_READV, unix.SYS_PROCESS_VM_WRITEV,
		unix.SYS_PIDFD_GETFD,
		unix.SYS_BPF, unix.SYS_PERF_EVENT_OPEN, unix.SYS_ADD_KEY, unix.SYS_REQUEST_KEY, unix.SYS_KEYCTL,
	} {
		f.when(unix.BPF_JEQ, number, refuse(unix.EPERM))
	}
	f.when(unix.BPF_JEQ, unix.SYS_CLONE3, refuse(unix.ENOSYS)) // its flags are in memory; libraries fall back to clone
	if !c.IOUring {
		f.when(unix.BPF_JEQ, unix.SYS_IO_URING_SETUP, refuse(unix.ENOSYS))
	}
	clone := filter{}
	clone.load(dataArgument0)
	clone.when(unix.BPF_JSET, namespaces, refuse(unix.EPERM))
	clone.end(allow)
	f.forSyscall(unix.SYS_CLONE, clone)
	f.forSyscall(unix.SYS_SOCKET, c.sockets())
	f.end(allow)
	return f
}

// forSyscall emits code that runs inner for the system call with the given number.
func (f *filter) forSyscall(number uint32, inner filter) {
	*f = append(*f, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_K | unix.BPF_JEQ, K: number, Jf: uint8(len(inner))})
	*f = append(*f, inner...)
}

func (c Confinement) sockets() filter {
	var f filter
	f.load(dataArgument0)
	f.when(unix.BPF_JEQ, unix.AF_UNIX, allow)
	// skips the two instructions of unless
	f = append(f, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_K | unix.BPF_JEQ, K: unix.AF_INET6, Jt: 2})
	f.unless(unix.AF_INET, refuse(unix.EAFNOSUPPORT))
	f.load(dataArgument1)
	f = append(f, unix.SockFilter{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: typeMask})
	f.when(unix.BPF_JEQ, unix.SOCK_STREAM, allow)
	if c.Datagrams {
		f.when(unix.BPF_JEQ, unix.SOCK_DGRAM, allow)
	}
	f.end(refuse(unix.EACCES))
	return f
}

// ExecWithoutSync replaces the process with a program in which sync(2) does nothing; fsync(2) still works. It requires
// root, and returns only with an error, after which the caller must exit.
func ExecWithoutSync(path string, argv []string) error {
	var f filter
	f.load(dataArchitecture)
	f.unless(architecture(), allow)
	f.load(dataNumber)
	f.when(unix.BPF_JEQ, unix.SYS_SYNC, refuse(unix.EPERM))
	f.end(allow)
	runtime.LockOSThread()
	if err := f.install(); err != nil {
		return err
	}
	return unix.Exec(path, argv, unix.Environ())
}

// install applies the filter to the calling thread and its future children.
func (f filter) install() error {
	program := unix.SockFprog{Len: uint16(len(f)), Filter: &f[0]}
	_, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install seccomp filter: %w", errno)
	}
	return nil
}
