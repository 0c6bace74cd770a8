package qemu

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// inheritedFiles collects the descriptors that QEMU inherits because its user may not open the files. DESIGN.md
// explains how each resource is passed.
type inheritedFiles struct {
	user  uint32
	files []*os.File // QEMU inherits them as firstInherited and up
	sets  []string   // -add-fd arguments for the files that QEMU opens by name
	tpm   *os.File   // the socket to the guest's TPM, if it has one
}

// firstInherited is the first descriptor after the standard ones.
const firstInherited = 3

// close closes the parent's copies of the descriptors.
func (h *inheritedFiles) close() {
	sys.CloseAll(h.files)
	h.files = nil
	if h.tpm != nil {
		h.tpm.Close()
	}
}

// rewrite returns args with the paths that QEMU cannot open replaced by inherited descriptors.
func (h *inheritedFiles) rewrite(ctx context.Context, args []string) ([]string, error) {
	out := slices.Clone(args)
	for i := 1; i < len(out); i++ {
		var err error
		switch out[i-1] {
		case "-chardev":
			out[i], err = h.chardev(ctx, out[i])
		case "-blockdev":
			out[i], err = fileAccess{h.user, h.inherit, h.inheritPlain}.nodes(ctx, []byte(out[i]), false)
		case "-object":
			if strings.Contains(out[i], `"rng-random"`) { // only root can open /dev/hwrng
				out[i], err = fileAccess{h.user, h.inherit, h.inheritPlain}.nodes(ctx, []byte(out[i]), true)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return append(slices.Clone(h.sets), out...), nil
}

// inherit passes f to QEMU in a descriptor set, and returns the path by which QEMU opens it.
func (h *inheritedFiles) inherit(f *os.File) (string, error) {
	set := len(h.sets)/2 + 1
	h.sets = append(h.sets, "-add-fd", fmt.Sprintf("fd=%d,set=%d", h.add(f), set))
	return fdset(set), nil
}

// inheritPlain is like inherit, for a file opened by one of QEMU's libraries, which do not support descriptor sets.
func (h *inheritedFiles) inheritPlain(f *os.File) (string, error) { return descriptor(h.add(f)), nil }

func descriptor(n int) string { return fmt.Sprintf("/proc/self/fd/%d", n) }

func fdset(n int) string { return fmt.Sprintf("/dev/fdset/%d", n) }

// add passes f to QEMU and returns its descriptor number there.
func (h *inheritedFiles) add(f *os.File) int {
	h.files = append(h.files, f)
	return firstInherited + len(h.files) - 1
}

// chardev rewrites a -chardev option so that QEMU inherits its listening socket, log file and device instead of opening
// them.
func (h *inheritedFiles) chardev(ctx context.Context, text string) (string, error) {
	if h.tpm != nil && text == "socket,id="+tpmSocket {
		f := h.tpm
		h.tpm = nil
		return fmt.Sprintf("%s,fd=%d", text, h.add(f)), nil
	}
	options := splitOptions(text)
	listens := slices.Contains(options, "server=on")
	for i, o := range options {
		name, value, _ := strings.Cut(o, "=")
		path := strings.ReplaceAll(value, ",,", ",")
		switch {
		case name == "path" && options[0] == "socket" && listens:
			f, err := listen(path)
			if err != nil {
				return "", err
			}
			options[i] = fmt.Sprintf("fd=%d", h.add(f))
		case name == "path" && options[0] == "serial" && h.user != 0:
			given, err := grantAccess(ctx, h.user, path, os.O_RDWR, h.inherit)
			if err != nil {
				return "", err
			}
			options[i] = "path=" + escape(given)
		case name == "logfile":
			f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
			if err != nil {
				return "", fmt.Errorf("open console log: %w", err)
			}
			given, _ := h.inherit(f)
			options[i] = "logfile=" + given
		}
	}
	return strings.Join(options, ","), nil
}

// splitOptions splits text at single commas. Doubled commas are left as they are.
func splitOptions(text string) []string {
	var out []string
	for start, i := 0, 0; i <= len(text); i++ {
		switch {
		case i == len(text):
			out = append(out, text[start:])
		case strings.HasPrefix(text[i:], ",,"):
			i++
		case text[i] == ',':
			out = append(out, text[start:i])
			start = i + 1
		}
	}
	return out
}

// listen creates a listening socket for QEMU that only the current user can connect to.
func listen(path string) (*os.File, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("replace socket: %w", err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("create socket: %w", err)
	}
	l.SetUnlinkOnClose(false)
	defer func() { _ = l.Close() }()
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, fmt.Errorf("create socket: %w", err)
	}
	return l.File()
}

// fileAccess gives a guest's user access to the files of its disks. Files that the user still cannot open are passed as
// descriptors: inherit returns the path for QEMU itself, and inheritPlain the path for its libraries.
type fileAccess struct {
	user                  uint32
	inherit, inheritPlain func(*os.File) (string, error)
}

// nodes grants access to the files named in a JSON description of block nodes, and returns the rewritten description.
func (l fileAccess) nodes(ctx context.Context, text []byte, readOnly bool) (string, error) {
	var node map[string]any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if err := d.Decode(&node); err != nil {
		return string(text), nil //nolint:nilerr // non-JSON options from args are passed unchanged
	}
	if err := l.node(ctx, node, readOnly); err != nil {
		return "", err
	}
	out, err := json.Marshal(node)
	return string(out), err
}

func (l fileAccess) node(ctx context.Context, node map[string]any, readOnly bool) error {
	if ro, ok := node["read-only"].(bool); ok {
		readOnly = ro
	}
	for key, value := range node {
		var err error
		switch v := value.(type) {
		case map[string]any:
			err = l.node(ctx, v, readOnly || key == "backing")
		case []any:
			for _, part := range v {
				if n, ok := part.(map[string]any); ok && err == nil {
					err = l.node(ctx, n, readOnly)
				}
			}
		case string:
			node[key], err = l.file(ctx, node, key, v, readOnly)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// file returns the replacement for the string option key of a node.
func (l fileAccess) file(ctx context.Context, node map[string]any, key, text string, readOnly bool) (string, error) {
	switch {
	case key == "conf" && isRBD(text):
		return l.ceph(ctx, node, text)
	case key == "filename" && strings.HasPrefix(text, "/") && l.user != 0:
		return grantAccess(ctx, l.user, text, openFlags(node, readOnly), l.inherit)
	}
	return text, nil
}

// openFlags returns the flags with which QEMU opens a node's file. QEMU rejects a descriptor that has other flags.
func openFlags(node map[string]any, readOnly bool) int {
	flags := os.O_RDWR
	switch {
	case readOnly:
		flags = os.O_RDONLY
	case node["transport"] == "file": // the destination of a migration to a file
		flags = os.O_WRONLY
	}
	if cache, ok := node["cache"].(map[string]any); ok && cache["direct"] == true {
		flags |= unix.O_DIRECT
	}
	return flags
}

// grantAccess gives a guest's user access to the file at path, and returns the path for QEMU to open. The user becomes
// the owner of a writable regular file, so that QEMU can reopen it. A file that the user still cannot open is
// inherited. grantAccess returns an error for a block device that even the agent (Sauh's per-node service) cannot open.
func grantAccess(
	ctx context.Context, user uint32, path string, flags int, inherit func(*os.File) (string, error),
) (string, error) {
	f, err := sys.OpenDisk(ctx, path, flags)
	if err != nil {
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFBLK {
			return path, diskOpenError(path, err)
		}
		return path, nil //nolint:nilerr // QEMU reports the same error, which explain translates
	}
	if flags&(os.O_RDWR|os.O_WRONLY) != 0 {
		chownToGuest(f, user)
	}
	if g, err := sys.OpenAs(user, path, flags); err == nil {
		f.Close()
		return path, g.Close()
	}
	return inherit(f)
}

// diskOpenError explains why a device could not be opened. QEMU would only report that its user lacks permission. A
// drive without a medium is not an error.
func diskOpenError(path string, err error) error {
	if errors.Is(err, unix.ENOMEDIUM) {
		return nil
	}
	if reason, ok := errors.AsType[*fs.PathError](err); ok {
		err = reason.Err
	}
	if storage.IsUnreachable(err) {
		return storage.Unreachablef("cannot open disk %s: %v", path, err)
	}
	return model.Errorf(model.ErrUnavailable, "cannot open disk %s: %v", path, err)
}

// chownToGuest makes a regular file private to user. If the storage refuses, the caller falls back to an inherited
// descriptor.
func chownToGuest(f *os.File, user uint32) {
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return
	}
	if st.Uid != user || st.Gid != user {
		_ = f.Chown(int(user), int(user))
	}
	if st.Mode&0o777 != 0o600 {
		_ = f.Chmod(0o600)
	}
}

// sharedDevices returns the devices that every QEMU process opens by path.
func sharedDevices() []string { return []string{"/dev/kvm", "/dev/net/tun", "/dev/vhost-net"} }

// deviceGroups makes the shared devices accessible to guests, and returns the groups required for that: the group of
// all guests and the devices' own groups.
func deviceGroups() ([]uint32, error) {
	groups := []uint32{model.GuestsGroup}
	for _, path := range sharedDevices() {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); errors.Is(err, fs.ErrNotExist) || err == nil && st.Mode&0o006 == 0o006 {
			continue
		} else if err != nil {
			return nil, &fs.PathError{Op: "stat", Path: path, Err: err}
		}
		if st.Mode&0o060 != 0o060 || st.Gid == 0 {
			if err := errors.Join(os.Chown(path, -1, int(model.GuestsGroup)), os.Chmod(path, 0o660)); err != nil {
				return nil, fmt.Errorf("grant guests access to device: %w", err)
			}
			continue
		}
		groups = append(groups, st.Gid)
	}
	return groups, nil
}

// Plug executes a QMP command that names files, such as blockdev-add, after giving the guest access to them
// as Start does. Errors are as for Execute.
func (p *Process) Plug(ctx context.Context, command string, args any) error {
	text, err := json.Marshal(args)
	if err != nil {
		return fmt.Errorf("%s of guest %s: %w", command, p.vmid, err)
	}
	var sets []int
	defer func() {
		for _, set := range sets {
			_ = p.removeFDSet(context.WithoutCancel(ctx), set) // at worst the file stays locked after its last use
		}
	}()
	give := func(name func(passedFD) string) func(*os.File) (string, error) {
		return func(f *os.File) (string, error) {
			defer f.Close()
			given, err := p.passFile(ctx, f, nil)
			if err != nil {
				return "", err
			}
			sets = append(sets, given.Set)
			return name(given), nil
		}
	}
	l := fileAccess{
		user:         p.Spec().User,
		inherit:      give(func(s passedFD) string { return fdset(s.Set) }),
		inheritPlain: give(func(s passedFD) string { return descriptor(s.FD) }),
	}
	given, err := l.nodes(ctx, text, command == "migrate-incoming")
	if err != nil {
		return err
	}
	return p.Execute(ctx, command, json.RawMessage(given), nil)
}

// removeFDSet makes QEMU close the descriptors of a set. Users of the file keep their duplicates. Otherwise the set
// would hold the file's locks until QEMU exits, even after the disk was unplugged.
func (p *Process) removeFDSet(ctx context.Context, set int) error {
	return p.Execute(ctx, "remove-fd", map[string]int{"fdset-id": set}, nil)
}

// passedFD is the result of add-fd: the descriptor set, and the descriptor's number in QEMU.
type passedFD struct {
	Set int `json:"fdset-id"`
	FD  int `json:"fd"`
}

// passFile passes a file to a running QEMU. args are the arguments of add-fd.
func (p *Process) passFile(ctx context.Context, f *os.File, args any) (passedFD, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return passedFD{}, err
	}
	var added passedFD
	if err := conn.ExecuteWith(ctx, f, "add-fd", args, &added); err != nil {
		return passedFD{}, fmt.Errorf("pass %s to guest %s: %w", f.Name(), p.vmid, p.explain(err))
	}
	return added, nil
}
