package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/storage"
)

// fillFunc writes the files of a new container. root has all its new volumes mounted.
type fillFunc func(ctx context.Context, root *os.File, logf guest.Logf) error

func (c *Creator) imageOf(ctx context.Context, v newVolume, vol storage.Volume) (image lxc.Image, err error) {
	drv, err := c.Storages.Driver(v.storage)
	if err != nil {
		return image, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	a, err := drv.Attach(ctx, vol.ID)
	return lxc.Image{Path: a.Path, Format: a.Format}, err
}

// format creates an empty file system on a volume that a container gets later.
func (c *Creator) format(ctx context.Context, v newVolume, vol storage.Volume) error {
	image, err := c.imageOf(ctx, v, vol)
	if err != nil {
		return err
	}
	return lxc.WithVolume(ctx, c.RunDir, image, lxc.VolumeOptions{Format: true}, func(*os.File) error { return nil })
}

// finishNew creates the file systems, and puts each file of the template on the new volume at its path. Existing
// volumes and bind mounts are not written to.
func (containerPlanner) finishNew(
	ctx context.Context, c *Creator, plan *newGuest, created []storage.Volume, logf guest.Logf,
) error {
	var volumes []lxc.TreeVolume
	for _, m := range plan.Config.Container().Mounts {
		if i := slices.IndexFunc(plan.volumes, func(v newVolume) bool { return v.key == m.Key }); i >= 0 {
			image, err := c.imageOf(ctx, plan.volumes[i], created[i])
			if err != nil {
				return fmt.Errorf("%s: %w", m.Key, err)
			}
			volumes = append(volumes, lxc.TreeVolume{Key: m.Key, Path: m.Path, Image: image})
		}
	}
	if plan.volumes[0].base != "" {
		return c.finishClone(ctx, plan, volumes[0], logf)
	}
	return lxc.CreateTree(ctx, c.RunDir, volumes, func(root *os.File) error { return plan.fill(ctx, root, logf) })
}

// planTemplate checks the source of a new container. The function that it returns unpacks the template and adds to conf
// what the template determines.
func (c *Creator) planTemplate(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, source api.ContainerSource,
) (fillFunc, error) {
	secrets := rootfs.Secrets{OSType: conf.Container().OSType, Password: source.Password, SSHKeys: source.SSHKeys}
	if err := secrets.Validate(); err != nil {
		return nil, err
	}
	file, err := c.templateFile(ctx, source.Template)
	if err != nil {
		return nil, model.Invalidf("ostemplate", "%s", strings.TrimPrefix(err.Error(), "ostemplate: "))
	}
	return func(ctx context.Context, root *os.File, logf guest.Logf) error {
		storage.Phase(ctx, model.PhaseCopy)
		logf("unpacking %s", source.Template)
		info, err := template.Unpack(ctx, file, root, template.Options{
			IgnoreErrors: source.IgnoreUnpackErrors, Log: logf,
		})
		if err != nil {
			return err
		}
		system, err := rootfs.Detect(root)
		if err != nil {
			return err
		}
		logf("detected %s (%s), ostype %s", cmp.Or(system.Name, "an unknown system"), system.Arch, system.OSType)
		known := pveconf.Unmet(conf) // the task has already logged these
		if err := errors.Join(setDefault(conf, "arch", system.Arch),
			setDefault(conf, "ostype", system.OSType)); err != nil {
			return err
		}
		if info.OCI {
			if err := adoptImageSettings(conf, info, root); err != nil {
				return err
			}
		}
		if system.Init == "" && conf.Container().Entrypoint == "" && !info.OCI {
			return model.Errorf(model.ErrInvalid, "%s has no /sbin/init; use the archive of a root file system, "+
				"or set entrypoint", filepath.Base(file))
		}
		if err := lxcct.Validate(id, conf); err != nil {
			return err
		}
		for _, unmet := range pveconf.Unmet(conf) {
			if !slices.Contains(known, unmet) {
				logf("WARN: %s", unmet.Warning())
			}
		}
		return rootfs.Initialize(root, secrets)
	}, nil
}

// templateFile resolves a template volume, or a path of this node.
func (c *Creator) templateFile(ctx context.Context, name string) (string, error) {
	if !filepath.IsAbs(name) {
		set, err := c.Storages.Cached()
		if err != nil {
			return "", err
		}
		ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
		defer cancel()
		return set.TemplateFile(ctx, name)
	}
	info, err := os.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", model.Errorf(model.ErrNotFound, "%s does not exist on node %s", name, c.Node)
	case err == nil && !info.Mode().IsRegular():
		return "", model.Errorf(model.ErrInvalid, "%s is not a file; use a tar archive", name)
	}
	return name, err
}

// setDefault sets a key unless the user has set it. An empty value sets nothing.
func setDefault(conf *pveconf.Guest, key, value string) error {
	if _, set := conf.Get(key); set || value == "" {
		return nil
	}
	return conf.Set(key, value)
}

// checkSystem refuses an arch or an ostype that no container on this node could start with.
func checkSystem(c pveconf.Container, key string) error {
	switch {
	case key == "arch" && c.Arch != runtime.GOARCH && (c.Arch != "i386" || runtime.GOARCH != "amd64"):
		return model.Invalidf(key, "this node cannot run programs for %s; use %s", c.Arch, runtime.GOARCH)
	case key == "ostype" && c.OSType != rootfs.Unmanaged && !rootfs.Managed(c.OSType):
		return model.Invalidf(key, "Sauh cannot configure %q; omit the option to have the type detected", c.OSType)
	}
	return nil
}
