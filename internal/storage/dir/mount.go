package dir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"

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
			return storage.Away("storage %s is not available: nothing is mounted on %s", c.Name, c.Mountpoint)
		}
		return nil
	}
	marked := c.KnownMount != "" && exists(d.mountMarker(c.KnownMount)) // first, because it triggers an automount
	real := resolve(c.Path)
	m, err := mountOf(real)
	if err != nil {
		return d.unavailable(err)
	}
	for _, point := range fstabMountPoints(c.Fstab) {
		if (below(c.Path, point) || below(real, point)) && !below(m.Mountpoint, point) {
			if at := resolve(point); below(real, at) && !below(m.Mountpoint, at) {
				return storage.Away("storage %s is not available: %s is not mounted; run `mount %[2]s`, or remove its "+
					"line from %s if it is obsolete", c.Name, point, c.Fstab)
			}
		}
	}
	if c.KnownMount == "" || marked || m.Mountpoint != "/" && (below(m.Mountpoint, c.KnownMount) || isRemote(m)) {
		return nil
	}
	problem := c.KnownMount + " is not mounted; mount it"
	if c.KnownMount == "/" {
		problem = c.Path + " is not the directory that the other nodes share; mount the share"
	}
	return storage.Away("storage %s is not available: %s on this node, or, only if the storage's files have been "+
		"moved to this node's own disk, run `mkdir -p %s`", c.Name, problem, d.mountMarker(c.KnownMount))
}

// mountMarker exists in a directory that a node has found on the file system at a mount point. It is a directory, so
// that one command creates it.
func (d *Driver) mountMarker(point string) string {
	return d.markerPath("mount-" + cmp.Or(strings.ReplaceAll(point[1:], "/", "-"), "root"))
}

// MarkMount returns the mount point that the caller should keep as Config.KnownMount, or "" to keep what it has. The
// root file system counts only if root is set: the caller must know that the directory is the right one. marked reports
// whether the directory has the marker by which a node recognizes it without that mount; a read-only one does not.
func (d *Driver) MarkMount(ctx context.Context, root bool) (point string, marked bool, err error) {
	type result struct {
		point  string
		marked bool
	}
	if d.cfg.Mountpoint != "" {
		return "", false, nil
	}
	r, err := within(ctx, d, "MarkMount", func() (result, error) {
		m, err := mountOf(resolve(d.cfg.Path))
		if err != nil || m.Mountpoint == "/" && !root || !below(m.Mountpoint, cmp.Or(d.cfg.KnownMount, "/")) {
			return result{}, err
		}
		marker := d.mountMarker(m.Mountpoint)
		if exists(marker) {
			return result{m.Mountpoint, true}, nil
		}
		_ = os.Mkdir(filepath.Dir(marker), 0o755) // it may exist
		err = errors.Join(os.Mkdir(marker, 0o755), syncFile(filepath.Dir(marker)))
		if now, _ := mountOf(resolve(d.cfg.Path)); now.ID != m.ID { // the marker may be below the mount point
			return result{}, os.Remove(marker)
		}
		return result{m.Mountpoint, err == nil}, nil
	})
	return r.point, r.marked, err
}

// below reports whether path is dir or is inside it.
func below(path, dir string) bool {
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
		if below(path, m.Mountpoint) && below(m.Mountpoint, found.Mountpoint) {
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

// fstabMountPoints lists the mount points in a file of the format fstab(5). A missing file has none.
func fstabMountPoints(file string) (points []string) {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0][0] != '#' && filepath.IsAbs(f[1]) {
			points = append(points, filepath.Clean(strings.ReplaceAll(f[1], `\040`, " ")))
		}
	}
	return points
}

// Scheme begins the places that [Probe] takes.
const Scheme = "dir:"

// Place implements storage.Probed.
func (d *Driver) Place() string {
	c := d.cfg
	return Scheme + url.Values{
		"name": {c.Name}, "path": {c.Path}, "mountpoint": {c.Mountpoint}, "known": {c.KnownMount}, "fstab": {c.Fstab},
	}.Encode()
}

// Probe calls try with the directory at a place if its storage is available. It may hang with the storage.
func Probe(place string, try func(dir string) error) error {
	v, err := url.ParseQuery(strings.TrimPrefix(place, Scheme))
	if err != nil {
		return model.Invalidf("storage", "%q is not a valid directory storage: %v", place, err)
	}
	d, err := New(Config{
		Name: v.Get("name"), Path: v.Get("path"), Mountpoint: v.Get("mountpoint"), KnownMount: v.Get("known"),
		Fstab: v.Get("fstab"),
	})
	if err != nil {
		return err
	}
	if err := d.check(); err != nil {
		return err
	}
	return try(d.cfg.Path)
}
