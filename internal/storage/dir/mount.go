package dir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// checkMounted refuses the directory that is left below a mount point while its file system is not mounted.
// ../DESIGN.md explains the rules.
func (d *Driver) checkMounted() error {
	c := d.cfg
	if c.Mountpoint != "" {
		mounted, err := isMountpoint(c.Mountpoint)
		if err != nil {
			return d.unavailable(err)
		}
		if !mounted {
			return storage.Unreachablef("storage %s is not available: nothing is mounted on %s", c.Name, c.Mountpoint)
		}
		return nil
	}
	marker := d.mountMarker(cmp.Or(c.KnownMount, "/"))
	marked := exists(marker) // first, because it triggers an automount
	real := resolve(c.Path)
	m, err := mountOf(real)
	if err != nil {
		return d.unavailable(err)
	}
	for _, point := range fstabMountPoints(c.Fstab) {
		if (isWithin(c.Path, point) || isWithin(real, point)) && !isWithin(m.Mountpoint, point) {
			if at := resolve(point); isWithin(real, at) && !isWithin(m.Mountpoint, at) {
				return d.unmountedError(point+" is not mounted", "run `mount "+point+"`",
					"remove that line from "+c.Fstab)
			}
		}
	}
	accept := "run `mkdir -p " + marker + "`"
	onRoot := m.Mountpoint == "/"
	switch {
	case marked:
	case c.KnownMount != "" && (onRoot || !isWithin(m.Mountpoint, c.KnownMount) && !isRemote(m)):
		return d.unmountedError(c.KnownMount+" is not mounted", "mount it", accept)
	case onRoot && c.PeerMount != "" && isWithin(real, c.PeerMount) && isEmptyDir(c.PeerMount):
		return d.unmountedError(c.PeerMount+" is empty, and a mount point on another node", "mount it", accept)
	case onRoot && len(c.RootPeers) > 0 && !slices.ContainsFunc(c.RootPeers, d.hasRootMarker):
		return d.unmountedError(c.Path+" is not the directory that "+c.RootPeers[0]+" has",
			"mount the share on each node",
			accept)
	}
	return nil
}

func isEmptyDir(path string) bool {
	entries, err := os.ReadDir(path)
	return err == nil && len(entries) == 0
}

func (d *Driver) rootMarker(node string) string { return d.markerPath("root-" + node) }

func (d *Driver) hasRootMarker(node string) bool { return exists(d.rootMarker(node)) }

// MarkRoot reports whether the directory is on this node's root file system. If so, it creates the marker that the
// other nodes look for once they have node in Config.RootPeers. It also works while checkMounted refuses the storage.
func (d *Driver) MarkRoot(ctx context.Context, node string) (bool, error) {
	return storage.CallUnlessHung(ctx, d.cfg.BlockedCalls, d.cfg.Path+" MarkRoot", func() (bool, error) {
		marked := d.hasRootMarker(node) // first, because it triggers an automount
		m, err := mountOf(resolve(d.cfg.Path))
		if err != nil || m.Mountpoint != "/" || d.cfg.Mountpoint != "" {
			return false, err
		}
		return marked || createMarker(d.rootMarker(node)) == nil, nil // nothing is written to a missing directory
	}, d.unavailable)
}

// createMarker never creates the storage's own directory.
func createMarker(marker string) error {
	_ = os.Mkdir(filepath.Dir(marker), 0o755) // it may exist
	return errors.Join(os.Mkdir(marker, 0o755), syncFile(filepath.Dir(marker)))
}

// mountMarker returns the path of the marker which records that a node has found the storage on the file system mounted
// at point. The marker is a directory, so that a single `mkdir -p` creates it.
func (d *Driver) mountMarker(point string) string {
	return d.markerPath("mount-" + cmp.Or(strings.ReplaceAll(point[1:], "/", "-"), "root"))
}

// MarkMount returns the mount point that the caller should keep as Config.KnownMount, or "" to keep what it has. It
// is never the root. marked reports whether the directory has the marker by which a node recognizes it without that
// mount; a read-only one does not.
func (d *Driver) MarkMount(ctx context.Context) (point string, marked bool, err error) {
	type result struct {
		point  string
		marked bool
	}
	if d.cfg.Mountpoint != "" {
		return "", false, nil
	}
	r, err := d.call(ctx, "MarkMount", func() (result, error) {
		m, err := mountOf(resolve(d.cfg.Path))
		if err != nil || m.Mountpoint == "/" || !isWithin(m.Mountpoint, cmp.Or(d.cfg.KnownMount, "/")) {
			return result{}, err
		}
		marker := d.mountMarker(m.Mountpoint)
		if exists(marker) {
			return result{m.Mountpoint, true}, nil
		}
		err = createMarker(marker)
		// the mount has changed, so the marker may be on the underlying file system
		if now, _ := mountOf(resolve(d.cfg.Path)); now.ID != m.ID {
			return result{}, os.Remove(marker)
		}
		return result{m.Mountpoint, err == nil}, nil
	})
	return r.point, r.marked, err
}

// isWithin reports whether path is dir or is inside it.
func isWithin(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// resolve follows the symbolic links in the part of a path that exists.
func resolve(path string) string {
	real, err := filepath.EvalSymlinks(path)
	if errors.Is(err, fs.ErrNotExist) && path != "/" {
		return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
	}
	return cmp.Or(real, path)
}

// mountOf returns the mount that holds a resolved path.
func mountOf(path string) (mountinfo.Info, error) {
	found := mountinfo.Info{Mountpoint: "/"}
	mounts, err := mountinfo.GetMounts(nil)
	for _, m := range mounts {
		if isWithin(path, m.Mountpoint) && isWithin(m.Mountpoint, found.Mountpoint) {
			found = *m
		}
	}
	return found, err
}

// isRemote recognizes a network file system by its source, such as nas:/vms or //nas/vms.
func isRemote(m mountinfo.Info) bool {
	return strings.HasPrefix(m.Source, "//") || !strings.HasPrefix(m.Source, "/") && strings.Contains(m.Source, ":")
}

// isMountpoint looks in the kernel's list, because a bind mount has the same device number as what is around it.
func isMountpoint(path string) (bool, error) {
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false, err
	}
	m, err := sys.MountedOn(real)
	return m != sys.MountPoint{}, err
}

// fstabMountPoints lists the mount points in a file of the format fstab(5) that are mounted at boot or on access. A
// missing file has none.
func fstabMountPoints(file string) (points []string) {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		f := append(strings.Fields(line), "", "", "", "") // the last fields are optional
		options := strings.Split(f[3], ",")
		manual := slices.Contains(options, "noauto") && !slices.Contains(options, "x-systemd.automount")
		if filepath.IsAbs(f[1]) && f[0][0] != '#' && !manual {
			points = append(points, filepath.Clean(strings.ReplaceAll(f[1], `\040`, " ")))
		}
	}
	return points
}

// Scheme is the prefix of the storage locations that [Probe] accepts.
const Scheme = "dir:"

// Place implements storage.Probed.
func (d *Driver) Place() string {
	c := d.cfg
	return Scheme + url.Values{
		"name": {c.Name}, "path": {c.Path}, "mountpoint": {c.Mountpoint}, "known": {c.KnownMount}, "fstab": {c.Fstab},
		"peer": c.RootPeers, "peer-mount": {c.PeerMount}, "was-mounted": {strconv.FormatBool(c.WasMounted)},
	}.Encode()
}

// Probe calls try with the directory of the storage that place, the result of [Driver.Place], describes, if that
// storage is available. It may hang with the storage.
func Probe(place string, try func(dir string) error) error {
	v, err := url.ParseQuery(strings.TrimPrefix(place, Scheme))
	if err != nil {
		return model.Invalidf("storage", "%q is not a valid directory storage: %v", place, err)
	}
	d, err := New(Config{
		Name: v.Get("name"), Path: v.Get("path"), Mountpoint: v.Get("mountpoint"), KnownMount: v.Get("known"),
		Fstab: v.Get("fstab"), RootPeers: v["peer"], PeerMount: v.Get("peer-mount"),
		WasMounted: v.Get("was-mounted") == "true",
	})
	if err != nil {
		return err
	}
	if err := d.check(); isStranded(err) { // a failed probe would make HA stop the guests that run from it
		return model.Errorf(health.ErrNotProbed, "%v", err)
	} else if err != nil {
		return err
	}
	return try(d.cfg.Path)
}
