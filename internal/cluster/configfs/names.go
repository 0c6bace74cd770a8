package configfs

import (
	"hash/fnv"
	"regexp"
	"slices"
	"strings"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"sauh.dev/sauh/internal/core/model"
)

// temporary are the names that programs give to what they write beside a file. One that is missing costs time, nothing else: see DESIGN.md.
var temporary = regexp.MustCompile(`^\.|~$|^#.*#$|^sed[A-Za-z0-9]{6}$|^tmp|\.(tmp|swp|lock|new|dpkg-)`)

// The files that are made when they are read.
const (
	membersFile = ".members"
	guestsFile  = ".vmlist"
	versionFile = ".version"
	logFile     = ".clusterlog"
	errorsFile  = ".errors"
)

func madeFiles() []string { return []string{logFile, errorsFile, membersFile, versionFile, guestsFile} }

// isLocal reports whether a path is this node's alone: it has a temporary name, or is below one.
func isLocal(path string) bool {
	return !slices.Contains(madeFiles(), path) && slices.ContainsFunc(strings.Split(path, "/"), temporary.MatchString)
}

// isNumber reports whether a name is one with which vi tries whether it may move a file away. It is told no, and writes into the file instead, which then is
// there all the time.
func isNumber(name string) bool { return strings.Trim(name, "0123456789") == "" }

// isSecret reports whether a path is below a directory priv.
func isSecret(path string) bool {
	return slices.Contains(strings.Split(path, "/"), "priv")
}

// links are those at the root, and where they lead on this node.
func (t *tree) links() map[string]string {
	local := "nodes/" + t.Node
	all := map[string]string{"local": local, "qemu-server": local + "/qemu-server", "lxc": local + "/lxc"}
	s := t.Snapshot()
	if _, isFile := s.Get(model.ConfigPrefix + "lxc"); isFile || t.inUse(s, "lxc") {
		delete(all, "lxc") // it would hide what a version without that link stored there
	}
	return all
}

// isPlace reports whether a directory is there without a file in it.
func isPlace(s Snapshot, path string) bool {
	if slices.Contains([]string{"", "firewall", "ha", "nodes", "priv", "priv/fence", "priv/realm"}, path) {
		return true
	}
	rest, ok := strings.CutPrefix(path, "nodes/")
	node, dir, below := strings.Cut(rest, "/")
	if !ok || below && !slices.Contains(model.GuestKinds(), model.GuestKind(dir)) {
		return false
	}
	_, member := s.Get(model.NodePrefix + node)
	return member
}

// identity makes a path one file, whoever looks it up, so that a shell can stay in a directory.
func identity(path string, mode uint32) fs.StableAttr {
	h := fnv.New64a()
	_, _ = h.Write([]byte(path)) // it never fails
	return fs.StableAttr{Mode: mode, Ino: h.Sum64()>>2 + 2, Gen: 2}
}

// fileIdentity is that of a file. The kernel takes one that was renamed along to its new name, so the next of its old name is another.
func (t *tree) fileIdentity(path string) fs.StableAttr {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := identity(path, fuse.S_IFREG)
	id.Gen += t.renamed[path]
	return id
}

// movedAway is called when a file was renamed, before the kernel knows: whoever still comes to f is sent to look for the name again.
func (t *tree) movedAway(f *file) {
	t.mu.Lock()
	t.renamed[f.path]++
	t.mu.Unlock()
	f.moved.Store(true)
}
