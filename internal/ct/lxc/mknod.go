package lxc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// mknodRules send the creation of character devices to [serveMknod]. The mask is S_IFMT, and the value S_IFCHR.
const mknodRules = "mknod notify [1,8192,SCMP_CMP_MASKED_EQ,61440]\nmknodat notify [2,8192,SCMP_CMP_MASKED_EQ,61440]\n"

// createsDevices reports whether the container needs [serveMknod]. A privileged one creates device nodes itself.
func (s Spec) createsDevices() bool { return s.Features.Mknod && len(s.IDMap) > 0 }

func (s Spec) mknodSocket() string { return s.path(socketDir, "mknod") }

// writeMknodFilter copies the container's seccomp filter to a path that resolves to different files in the mount
// namespaces of LXC's monitor and of lxc-attach. Without AppArmor, lxc-attach must not get mknodRules: it then often
// mistakes the listener for a process ID, and loses the command's exit status.
func (s Spec) writeMknodFilter(withRules bool) error {
	text, err := os.ReadFile(s.path(seccompFile))
	if err != nil {
		return err
	}
	if withRules {
		text = append(text, mknodRules...)
	}
	return os.WriteFile(s.path(mountDir, seccompFile), text, 0o600)
}

// startMknod starts [serveMknod] in a process that is killed with the container.
func (s Spec) startMknod(group sys.Cgroup) error {
	argv, err := s.helperCommand(mknodJob)
	if err != nil {
		return err
	}
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: s.mknodSocket(), Net: "unixpacket"})
	if err != nil {
		return err
	}
	l.SetUnlinkOnClose(false)
	socket, err := l.File()
	if err := errors.Join(err, l.Close()); err != nil {
		return err
	}
	defer socket.Close()
	cmd := exec.CommandContext(context.Background(), argv[0], argv[1:]...)
	cmd.Dir, cmd.ExtraFiles = "/", []*os.File{socket}
	if err := (sys.Confinement{Cgroup: string(group)}).Start(cmd); err != nil {
		return fmt.Errorf("start the helper for the feature mknod: %w", err)
	}
	go func() { _ = cmd.Wait() }()
	return nil
}

// proxyMessage is LXC's seccomp_notify_proxy_msg, followed by the kernel's seccomp_notif and seccomp_notif_resp.
type proxyMessage struct {
	Header  [32]byte
	Request struct {
		ID         uint64
		PID, Flags uint32
		Call, Arch uint32
		Address    uint64
		Args       [6]uint64
	}
	Response struct {
		ID    uint64
		Value int64
		Error int32
		Flags uint32
	}
}

// serveMknod creates the nodes of the standard devices for the root of an unprivileged container. LXC's monitor
// connects once for each boot.
func serveMknod(ids IDMap, socket *os.File) error {
	l, err := net.FileListener(socket)
	for err == nil {
		var conn net.Conn
		if conn, err = l.Accept(); err == nil {
			go func() {
				defer conn.Close()
				for err := error(nil); err == nil; { // LXC connects again after an error
					err = answerMknod(ids, conn.(*net.UnixConn))
				}
			}()
		}
	}
	return err
}

func answerMknod(ids IDMap, conn *net.UnixConn) error {
	const descriptors = 3 // the caller's directory in /proc, its memory, and the seccomp listener
	data, control := make([]byte, 4096), make([]byte, unix.CmsgSpace(4*descriptors))
	n, controlSize, _, _, err := conn.ReadMsgUnix(data, control)
	if err != nil {
		return err
	}
	var files []*os.File
	if messages, _ := unix.ParseSocketControlMessage(control[:controlSize]); len(messages) == 1 {
		fds, _ := unix.ParseUnixRights(&messages[0]) // their number is checked below
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "caller"))
		}
	}
	defer sys.CloseAll(files)
	var m proxyMessage
	if size, err := binary.Decode(data[:n], binary.NativeEndian, &m); err != nil || size != n || len(files) < 2 {
		return errors.New("unknown message from LXC")
	}
	errno := unix.EPERM
	if err := emulateMknod(ids, m, files[0], files[1]); errors.Is(err, errNotEmulated) {
		m.Response.Flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
	} else if err != nil {
		errors.As(err, &errno)
		m.Response.Error = -int32(errno)
	}
	return binary.Write(conn, binary.NativeEndian, &m)
}

// errNotEmulated leaves a call to the kernel, which allows only the whiteouts of overlayfs.
var errNotEmulated = errors.New("not emulated")

func emulateMknod(ids IDMap, m proxyMessage, proc, memory *os.File) error {
	args, dirFD := m.Request.Args[1:], int32(m.Request.Args[0])
	const x32Bit, mknod64, mknod32 = 1 << 30, 133, 14 // on x86 and 32-bit ARM; the others have only mknodat
	if call := m.Request.Call &^ x32Bit; call == mknod64 || call == mknod32 {
		args, dirFD = m.Request.Args[:], unix.AT_FDCWD
	}
	mode, device := uint32(args[1])&0o777, uint64(uint32(args[2]))
	caller := fmt.Sprintf("/proc/self/fd/%d/", proc.Fd())
	umask, allowed := mayMknod(ids, caller)
	if !allowed || !slices.ContainsFunc(standardDevices(), func(r deviceRule) bool {
		return r.major == int32(unix.Major(device)) && r.minor == int32(unix.Minor(device))
	}) {
		return errNotEmulated
	}
	name, err := callersPath(caller, memory, args[0], dirFD)
	if err != nil {
		return err
	}
	root, err := os.OpenFile(caller+"root", unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer root.Close()
	return sys.OnThread(func() error {
		if err := errors.Join(unix.Unshare(unix.CLONE_FS), ids.becomeRoot()); err != nil {
			return err
		}
		unix.Umask(umask)
		return rootAccess{root, ids}.mknod(name, unix.S_IFCHR|mode, device)
	})
}

// mayMknod reports whether a process is the container's root and has CAP_MKNOD.
func mayMknod(ids IDMap, proc string) (umask int, ok bool) {
	text, _ := os.ReadFile(proc + "status") // a process that has exited is refused
	last := map[string]string{}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) > 1 {
			last[fields[0]] = fields[len(fields)-1]
		}
	}
	capabilities, _ := strconv.ParseUint(last["CapEff:"], 16, 64)
	mask, _ := strconv.ParseUint(last["Umask:"], 8, 9)
	uid, _ := ids.root()
	return int(mask), last["Uid:"] == strconv.Itoa(uid) && capabilities&(1<<unix.CAP_MKNOD) != 0
}

// callersPath reads a path from the memory of a process, and makes it absolute within that process's root directory.
func callersPath(proc string, memory *os.File, address uint64, dirFD int32) (string, error) {
	buffer := make([]byte, unix.PathMax)
	n, _ := memory.ReadAt(buffer, int64(address)) // a short read at the end of the mapping is expected
	name, _, complete := bytes.Cut(buffer[:n], []byte{0})
	if !complete || len(name) == 0 {
		return "", errNotEmulated
	} else if name[0] == '/' {
		return string(name), nil
	}
	start := "cwd"
	if dirFD != unix.AT_FDCWD {
		start = "fd/" + strconv.Itoa(int(dirFD))
	}
	dir, err1 := os.Readlink(proc + start)
	root, err2 := os.Readlink(proc + "root")
	if err1 != nil || err2 != nil || !isBelow(dir, root) {
		return "", errNotEmulated
	}
	return "/" + strings.TrimPrefix(dir, root) + "/" + string(name), nil
}

func (a rootAccess) mknod(name string, mode uint32, device uint64) error {
	dir, base := path.Split(name)
	parent, err := a.resolve(dir)
	if err != nil {
		return err
	}
	defer parent.Close()
	// A node in the container's own tmpfs would not work. Programs such as systemd use a bind mount if they are
	// refused.
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(parent.Fd()), &fs); err != nil || fs.Type == unix.TMPFS_MAGIC {
		return errNotEmulated
	}
	header, data := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if err := unix.Capget(&header, &data[0]); err != nil {
		return err
	}
	data[0].Effective |= 1 << unix.CAP_MKNOD
	if err := unix.Capset(&header, &data[0]); err != nil {
		return err
	}
	return unix.Mknodat(int(parent.Fd()), base, mode, int(device))
}
