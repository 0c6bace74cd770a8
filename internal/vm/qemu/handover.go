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

// handover is what a QEMU is given because its user has no right to take it. DESIGN.md says what is given in which way, and why.
type handover struct {
	user  uint32
	files []*os.File // QEMU inherits them as firstInherited and up
	sets  []string   // -add-fd … for those that it opens by name
	tpm   *os.File   // the socket to the guest's TPM, if it has one
}

// firstInherited is the first descriptor after the standard ones.
const firstInherited = 3

// close lets go of this side's descriptors.
func (h *handover) close() {
	sys.CloseAll(h.files)
	h.files = nil
	if h.tpm != nil {
		h.tpm.Close()
	}
}

// rewrite returns args with the names of files that QEMU cannot open replaced by what it can.
func (h *handover) rewrite(ctx context.Context, args []string) ([]string, error) {
	out := slices.Clone(args)
	for i := 1; i < len(out); i++ {
		var err error
		switch out[i-1] {
		case "-chardev":
			out[i], err = h.chardev(ctx, out[i])
		case "-blockdev":
			out[i], err = lender{h.user, h.inherit, h.plain}.nodes(ctx, []byte(out[i]), false)
		case "-object":
			if strings.Contains(out[i], `"rng-random"`) { // /dev/hwrng is root's
				out[i], err = lender{h.user, h.inherit, h.plain}.nodes(ctx, []byte(out[i]), true)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return append(slices.Clone(h.sets), out...), nil
}

// inherit gives QEMU a file, and returns the name under which it opens it.
func (h *handover) inherit(f *os.File) (string, error) {
	set := len(h.sets)/2 + 1
	h.sets = append(h.sets, "-add-fd", fmt.Sprintf("fd=%d,set=%d", h.add(f), set))
	return fdset(set), nil
}

// plain is inherit for a file that a library in QEMU opens, which knows nothing of sets.
func (h *handover) plain(f *os.File) (string, error) { return descriptor(h.add(f)), nil }

func descriptor(n int) string { return fmt.Sprintf("/proc/self/fd/%d", n) }

func fdset(n int) string { return fmt.Sprintf("/dev/fdset/%d", n) }

// add returns the descriptor that f will have.
func (h *handover) add(f *os.File) int {
	h.files = append(h.files, f)
	return firstInherited + len(h.files) - 1
}

// chardev hands over the listening socket, the log and the device of a character device, all of which QEMU would make or open.
func (h *handover) chardev(ctx context.Context, text string) (string, error) {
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
			given, err := lend(ctx, h.user, path, os.O_RDWR, h.inherit)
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

// splitOptions splits at the commas that are not doubled, and leaves those that are.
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

// listen makes a socket that QEMU serves and this user alone reaches.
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

// lender lends a guest's user the files that its disks need, and those that it cannot open itself, QEMU is given: inherit returns
// the name by which QEMU opens such a file then, and plain the one for libraries in it.
type lender struct {
	user           uint32
	inherit, plain func(*os.File) (string, error)
}

// nodes lends the files that a description of nodes of the block layer names.
func (l lender) nodes(ctx context.Context, text []byte, readOnly bool) (string, error) {
	var node map[string]any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if err := d.Decode(&node); err != nil {
		return string(text), nil //nolint:nilerr // options in another form, from the key args: they stay as they are
	}
	if err := l.node(ctx, node, readOnly); err != nil {
		return "", err
	}
	out, err := json.Marshal(node)
	return string(out), err
}

func (l lender) node(ctx context.Context, node map[string]any, readOnly bool) error {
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

// file returns what QEMU is told in place of one of a node's texts.
func (l lender) file(ctx context.Context, node map[string]any, key, text string, readOnly bool) (string, error) {
	switch {
	case key == "conf" && isRBD(text):
		return l.ceph(ctx, node, text)
	case key == "filename" && strings.HasPrefix(text, "/") && l.user != 0:
		return lend(ctx, l.user, text, openFlags(node, readOnly), l.inherit)
	}
	return text, nil
}

// openFlags are those with which QEMU opens a node's file; it takes none that was opened with others.
func openFlags(node map[string]any, readOnly bool) int {
	flags := os.O_RDWR
	switch {
	case readOnly:
		flags = os.O_RDONLY
	case node["transport"] == "file": // a guest's memory on its way out
		flags = os.O_WRONLY
	}
	if cache, ok := node["cache"].(map[string]any); ok && cache["direct"] == true {
		flags |= unix.O_DIRECT
	}
	return flags
}

// lend lets a guest's user have the file at path, and returns what QEMU opens. A regular file that is written becomes the user's
// own, so QEMU may open it as often as it likes; what it still cannot open it inherits. A disk that is a device and cannot be opened is refused here.
func lend(ctx context.Context, user uint32, path string, flags int, inherit func(*os.File) (string, error)) (string, error) {
	f, err := sys.OpenDisk(ctx, path, flags)
	if err != nil {
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFBLK {
			return path, closedDisk(path, err)
		}
		return path, nil //nolint:nilerr // QEMU will say the same, and its words are explained
	}
	if flags&(os.O_RDWR|os.O_WRONLY) != 0 {
		own(f, user)
	}
	if g, err := sys.OpenAs(user, path, flags); err == nil {
		f.Close()
		return path, g.Close()
	}
	return inherit(f)
}

// closedDisk says why a device could not be opened. QEMU's user has no right to it, which is all that QEMU would say. A drive without a medium is no error.
func closedDisk(path string, err error) error {
	if errors.Is(err, unix.ENOMEDIUM) {
		return nil
	}
	var reason *fs.PathError
	if errors.As(err, &reason) {
		err = reason.Err
	}
	if storage.IsAway(err) {
		return storage.Away("cannot open disk %s: %v", path, err)
	}
	return model.Errorf(model.ErrUnavailable, "cannot open disk %s: %v", path, err)
}

// own makes a regular file one guest's and nobody else's. Where the storage refuses that, the file is inherited.
func own(f *os.File, user uint32) {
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

// sharedDevices are the devices that QEMU opens by name whatever it runs.
func sharedDevices() []string { return []string{"/dev/kvm", "/dev/net/tun", "/dev/vhost-net"} }

// deviceGroups lets guests open the shared devices, and returns the groups that they need for it: the devices' own, or that of all guests.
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

// Plug executes a QMP command that names files, such as blockdev-add, after it has made them the guest's to use, as Start does
// with those that it starts with. Errors as Execute.
func (p *Process) Plug(ctx context.Context, command string, args any) error {
	text, err := json.Marshal(args)
	if err != nil {
		return fmt.Errorf("%s of guest %s: %w", command, p.vmid, err)
	}
	var sets []int
	defer func() {
		for _, set := range sets {
			_ = p.forget(context.WithoutCancel(ctx), set) // at worst the file's locks outlast its use
		}
	}()
	give := func(name func(sent) string) func(*os.File) (string, error) {
		return func(f *os.File) (string, error) {
			defer f.Close()
			given, err := p.send(ctx, f, nil)
			if err != nil {
				return "", err
			}
			sets = append(sets, given.Set)
			return name(given), nil
		}
	}
	l := lender{
		user:    p.Spec().User,
		inherit: give(func(s sent) string { return fdset(s.Set) }),
		plain:   give(func(s sent) string { return descriptor(s.FD) }),
	}
	given, err := l.nodes(ctx, text, command == "migrate-incoming")
	if err != nil {
		return err
	}
	return p.Execute(ctx, command, json.RawMessage(given), nil)
}

// forget has QEMU close its own copy of a file that it was handed. What uses the file keeps it; the copy would keep the file's
// locks until QEMU ends, also after the disk was taken out.
func (p *Process) forget(ctx context.Context, set int) error {
	return p.Execute(ctx, "remove-fd", map[string]int{"fdset-id": set}, nil)
}

// sent is what QEMU calls a file that it was handed: the set that it is in, and its own descriptor.
type sent struct {
	Set int `json:"fdset-id"`
	FD  int `json:"fd"`
}

// send gives QEMU a file while it runs; args are those of add-fd.
func (p *Process) send(ctx context.Context, f *os.File, args any) (sent, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return sent{}, err
	}
	var added sent
	if err := conn.ExecuteWith(ctx, f, "add-fd", args, &added); err != nil {
		return sent{}, fmt.Errorf("pass %s to guest %s: %w", f.Name(), p.vmid, p.explain(err))
	}
	return added, nil
}
