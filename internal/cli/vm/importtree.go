package vm

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/core/textfile"
)

// pveTree is a full or partial copy of /etc/pve.
type pveTree struct {
	guests   []*pveimport.Guest // by ID
	cluster  pveimport.Cluster
	warnings []string

	root    string          // where storage.cfg is
	visited map[string]bool // directories, without symbolic links
}

var (
	// guestPath matches the path of a guest's configuration file, with or without nodes/NODE.
	guestPath = regexp.MustCompile(`^(.*?)(?:/nodes/([^/]+)|/local)?/(qemu-server|lxc)/(\d+)\.conf$`)
	guestFile = regexp.MustCompile(`^\d+\.conf$`)
	// followedLink matches the symbolic links to directories that can lead to guests. Others could lead anywhere.
	followedLink = regexp.MustCompile(`/(etc|pve|local|qemu-server|lxc|nodes|nodes/[^/]+)$`)
)

// maxPVEFile is the size limit of files in /etc/pve.
const maxPVEFile = 1 << 20

// readPVE finds the guests below dir. A damaged guest configuration is recorded as a problem of that guest, and any
// other damaged file as a warning.
func readPVE(dir string) (*pveTree, error) {
	top, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if _, err := os.ReadDir(top); err != nil {
		return nil, err
	}
	t := &pveTree{cluster: pveimport.Cluster{}, visited: map[string]bool{}}
	// links come last, so that node names come from real paths
	for dirs := []string{top}; len(dirs) > 0; dirs = dirs[1:] {
		dirs = append(dirs, t.walk(dirs[0], dirs[0] == top)...)
	}
	if len(t.guests) == 0 {
		return nil, fmt.Errorf("no guests found in %s: specify a copy of /etc/pve that contains files such as "+
			"nodes/pve1/qemu-server/100.conf", dir)
	}
	slices.SortFunc(t.guests, func(a, b *pveimport.Guest) int { return cmp.Compare(a.ID, b.ID) })
	names := pveimport.ClusterFiles()
	for _, g := range t.guests {
		names = append(names, "firewall/"+g.ID.String()+".fw")
	}
	for _, name := range names {
		text, err := readPVEFile(filepath.Join(t.root, name))
		if t.cluster[name] = string(text); err == nil {
			_, err = textfile.Decode(text)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.warnings = append(t.warnings,
				fmt.Sprintf("cannot read %s, so the report may omit its settings: %v", name, err))
		}
	}
	return t, nil
}

// walk reads the guests in a directory and below, and returns the links that remain to be followed.
func (t *pveTree) walk(dir string, top bool) (links []string) {
	resolved, err := filepath.EvalSymlinks(dir)
	if err != nil || t.visited[resolved] {
		return nil // a partial copy has dangling links
	}
	t.visited[resolved] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.warnings = append(t.warnings, fmt.Sprintf("guests may be missing from the report: %v", err))
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		m := guestPath.FindStringSubmatch(path)
		switch {
		case m != nil:
			t.add(path, m[1], m[2], m[3] == "lxc")
		case top && guestFile.MatchString(e.Name()):
			t.add(path, dir, "", false)
		case e.IsDir():
			links = append(links, t.walk(path, false)...)
		case e.Type() == fs.ModeSymlink && followedLink.MatchString(path):
			links = append(links, path)
		}
	}
	return links
}

func readPVEFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxPVEFile {
		return nil, fmt.Errorf("%s is not a configuration file of at most 1 MiB", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxPVEFile))
}

func (t *pveTree) add(path, root, node string, container bool) {
	id, err := model.ParseVMID(strings.TrimSuffix(filepath.Base(path), ".conf"))
	if err != nil {
		t.warnings = append(t.warnings, fmt.Sprintf("skipping %s: %v", path, err))
		return
	}
	text, err := readPVEFile(path)
	if err == nil {
		text, err = textfile.Settings(text)
	}
	g := &pveimport.Guest{ID: id, Node: node, Kind: pveimport.KindOf(text), File: text}
	switch {
	case err != nil:
		g.Problems = []string{"cannot read its configuration: " + err.Error()}
	case len(bytes.TrimSpace(text)) == 0:
		g.Problems = []string{"its configuration is empty; copy the file again"}
	case container && g.Kind != model.CT:
		g.Problems, g.File = []string{"the container's configuration has no rootfs; copy the file again"}, nil
	}
	if container {
		g.Kind = model.CT
	}
	if t.root == "" || node != "" {
		t.root = root + "/"
	}
	i := slices.IndexFunc(t.guests, func(other *pveimport.Guest) bool { return other.ID == id })
	switch {
	case i < 0:
		t.guests = append(t.guests, g)
	case bytes.Equal(t.guests[i].File, text) && (t.guests[i].Node == "" || node == ""):
		// the same file twice, because scp follows the symbolic links of /etc/pve
		t.guests[i].Node = cmp.Or(t.guests[i].Node, node)
	default:
		t.guests[i].Problems = append(t.guests[i].Problems,
			fmt.Sprintf("guest %d has a second configuration file, %s; remove the outdated one", id, path))
	}
}

// choose returns the guests that are named, or all if none is.
func (t *pveTree) choose(names []string) (chosen []*pveimport.Guest, err error) {
	for _, name := range names {
		id, err := model.ParseVMID(name)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(t.guests, func(g *pveimport.Guest) bool { return g.ID == id })
		if i < 0 {
			return nil, fmt.Errorf("no configuration file found for guest %d", id)
		}
		if !slices.Contains(chosen, t.guests[i]) {
			chosen = append(chosen, t.guests[i])
		}
	}
	if len(names) == 0 {
		return t.guests, nil
	}
	return chosen, nil
}
