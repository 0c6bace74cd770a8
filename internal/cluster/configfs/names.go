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

// temporary matches the names of programs' temporary files. One that is not matched is replicated like any other file,
// which only costs time; see DESIGN.md.
var temporary = regexp.MustCompile(`^\.|~$|^#.*#$|^sed[A-Za-z0-9]{6}$|^tmp|\.(tmp|swp|lock|new|dpkg-)`)

// The files that are generated on read.
const (
	membersFile = ".members"
	guestsFile  = ".vmlist"
	versionFile = ".version"
	logFile     = ".clusterlog"
	errorsFile  = ".errors"
)

func generatedFiles() []string {
	return []string{logFile, errorsFile, membersFile, versionFile, guestsFile}
}

// isLocal reports whether a path exists only on this node, because one of its components is a temporary name.
func isLocal(path string) bool {
	return !slices.Contains(generatedFiles(), path) &&
		slices.ContainsFunc(strings.Split(path, "/"), temporary.MatchString)
}

// isNumber reports whether a name is numeric. vi creates such a file to test whether it can move a file away. When that
// is refused, it writes in place, so the file never disappears.
func isNumber(name string) bool { return strings.Trim(name, "0123456789") == "" }

// isSecret reports whether a path is below a directory priv.
func isSecret(path string) bool {
	return slices.Contains(strings.Split(path, "/"), "priv")
}

// links returns the symbolic links in the root directory, with their targets on this node.
func (t *tree) links() map[string]string {
	local := "nodes/" + t.Node
	all := map[string]string{"local": local, "qemu-server": local + "/qemu-server", "lxc": local + "/lxc"}
	s := t.Snapshot()
	if _, isFile := s.Get(model.ConfigPrefix + "lxc"); isFile || t.hasKeysBelow(s, "lxc") {
		delete(all, "lxc") // the link would hide files that an older version stored at that path
	}
	return all
}

// isFixedDir reports whether a directory exists even if it is empty.
func isFixedDir(s Snapshot, path string) bool {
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

// stableAttr derives a stable inode number from a path, so that a shell's working directory stays valid.
func stableAttr(path string, mode uint32) fs.StableAttr {
	h := fnv.New64a()
	_, _ = h.Write([]byte(path)) // it never fails
	return fs.StableAttr{Mode: mode, Ino: h.Sum64()>>2 + 2, Gen: 2}
}

// fileStableAttr is stableAttr for a file. The kernel keeps a renamed file's inode under the new name, so the next file
// with the old name gets a new inode generation number.
func (t *tree) fileStableAttr(path string) fs.StableAttr {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := stableAttr(path, fuse.S_IFREG)
	id.Gen += t.renamed[path]
	return id
}

// markRenamed is called after a rename, before the kernel learns of it. Later accesses to f return ESTALE.
func (t *tree) markRenamed(f *file) {
	t.mu.Lock()
	t.renamed[f.path]++
	t.mu.Unlock()
	f.renamed.Store(true)
}
