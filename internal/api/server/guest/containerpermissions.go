package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// MayEnter allows only root to run commands and copy files in a privileged container, since the container's root is
// also the node's.
func MayEnter(ctx context.Context, guests api.Guests, c *rest.Call) error {
	return mayControl(ctx, guests, c, c.Args.VMID(), "run commands in or copy files of")
}

// mayControl refuses an action to all users but root if the guest is a privileged container.
func mayControl(ctx context.Context, guests api.Guests, c *rest.Call, id model.VMID, action string) error {
	if c.Caller.ID() == access.Root || guests.Kind(id) != model.CT {
		return nil
	}
	cfg, err := guests.Config(ctx, id)
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	if err == nil && (isPrivileged(cfg.Values) || isPrivileged(nextValues(cfg))) {
		err = model.Errorf(model.ErrForbidden, "Permission check failed (only root@pam can %s privileged container %d)",
			action, id)
	}
	return err
}

// containerPrivilege returns the privilege needed to change a container's key. Some values also require root; see
// rootOnlyPart.
func containerPrivilege(base string) string {
	switch base {
	case "cores", "cpulimit", "cpuunits":
		return "VM.Config.CPU"
	case "memory", "swap":
		return "VM.Config.Memory"
	case "rootfs", "mp", "unused":
		return "VM.Config.Disk"
	case "net", "hostname", "nameserver", "searchdomain":
		return "VM.Config.Network"
	case "features":
		return "VM.Allocate"
	}
	return "VM.Config.Options"
}

// maySetOnContainer checks the privileges for one key. owner is the guest whose volumes need no further privilege.
func maySetOnContainer(c *rest.Call, need func(privilege string) error, owner model.VMID, key, value string) error {
	base, _, _ := pveconf.SplitIndex(key)
	if err := need(containerPrivilege(base)); err != nil {
		return err
	}
	switch base {
	case "startup":
		return c.Caller.Need("/", "Sys.Modify")
	case "net":
		return mayConnect(c, value)
	case "rootfs", "mp", "unused":
		for _, volume := range volumesOf(value) {
			if strings.HasPrefix(volume, "/") { // a bind mount, which only root may set
				continue
			}
			if err := mayUseVolume(c, owner, volume); err != nil {
				return err
			}
		}
	}
	return nil
}

var templateVolume = regexp.MustCompile(`^([^/:]+):vztmpl/[^/]+$`)

// mayCreateContainer checks what only a new container needs, and completes its settings.
func mayCreateContainer(c *rest.Call, set map[string]string) error {
	completeContainer(set, c.Args)
	if set["rootfs"] == "" {
		set["rootfs"] = cmp.Or(c.Args["storage"], defaultStorage) + ":1" // only the storage matters
	}
	if err := mayChangeRootOnly(c, plainContainer(), set); err != nil || c.Args["ostemplate"] == "" {
		return err
	}
	m := templateVolume.FindStringSubmatch(c.Args["ostemplate"])
	if m == nil {
		return model.Errorf(model.ErrForbidden,
			"Permission check failed (only root@pam can use a template other than STORAGE:vztmpl/NAME)")
	}
	return c.Caller.NeedAny("/storage/"+m[1], "Datastore.AllocateSpace", "Datastore.Audit")
}

// plainContainer is a configuration without any root-only setting.
func plainContainer() map[string]string { return map[string]string{"unprivileged": "1"} }

func isPrivileged(values map[string]string) bool {
	return pveconf.KeysOf(model.CT).Normalize("unprivileged", values["unprivileged"]) != "1"
}

// rootOnlyPart returns the part of a container's setting that only root may change, or "". In a privileged container,
// that includes whatever decides which programs run as its root.
func rootOnlyPart(key, value string, privileged bool) string {
	value = pveconf.KeysOf(model.CT).Normalize(key, value)
	switch base, _, _ := pveconf.SplitIndex(key); base {
	case "dev", "hookscript", "lock":
		return value
	case "rootfs", "mp", "unused":
		isPath := func(volume string) bool { return strings.HasPrefix(volume, "/") }
		if privileged || slices.ContainsFunc(volumesOf(value), isPath) {
			return value
		}
	case "cmode", "entrypoint", "env":
		if privileged {
			return value
		}
	case "features":
		features, err := pveconf.ParseFeatures(value)
		features.Nesting = features.Nesting && privileged
		if text := fmt.Sprint(features); err == nil && text != fmt.Sprint(pveconf.Features{}) {
			return text
		}
	}
	// Creating a container from an OCI image sets these. They have an effect only inside it.
	const imageKeys = "lxc.init.cwd lxc.init.gid lxc.init.groups lxc.init.uid lxc.signal.halt"
	fromImage := slices.Contains(strings.Fields(imageKeys), key)
	if strings.HasPrefix(key, "lxc.") && (privileged || !fromImage) {
		return "=" + value // an empty value has an effect too
	}
	return ""
}

// mayChangeRootOnly allows only root to turn one configuration of a container into another that differs in a root-only
// setting. Creating, editing, cloning and rolling back all use it.
func mayChangeRootOnly(c *rest.Call, before, after map[string]string) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	privileged := isPrivileged(after)
	if privileged != isPrivileged(before) {
		return model.Errorf(model.ErrForbidden,
			"Permission check failed (only root@pam can create a privileged container or change 'unprivileged')")
	}
	// LXC passes env to hooks, which run on the node.
	hasHook := slices.ContainsFunc(slices.Collect(maps.Keys(after)), func(key string) bool {
		return strings.HasPrefix(key, "lxc.hook") || key == "lxc.include"
	})
	part := func(values map[string]string, key string) string {
		if value, ok := values[key]; ok {
			return rootOnlyPart(key, value, privileged || hasHook && key == "env")
		}
		return ""
	}
	for _, key := range slices.Concat(slices.Sorted(maps.Keys(after)), slices.Sorted(maps.Keys(before))) {
		if part(before, key) == part(after, key) {
			continue
		}
		what := "'" + key + "'"
		switch {
		case privileged:
			what += " of a privileged container"
		case key == "env":
			what += " of a container with LXC hooks"
		case key == "features":
			what = "features other than nesting"
		case pveconf.IsMountKey(key):
			what = "the bind mount " + what
		}
		return model.Errorf(model.ErrForbidden, "Permission check failed (only root@pam can set or remove %s)", what)
	}
	return nil
}

// currentValues returns a container's settings, including its lxc.* keys.
func currentValues(cfg api.GuestConfig) map[string]string {
	values := map[string]string{}
	maps.Copy(values, cfg.Values)
	api.AddRawKeys(values, cfg.Raw)
	return values
}

// nextValues is currentValues with the pending changes applied.
func nextValues(cfg api.GuestConfig) map[string]string {
	values := currentValues(cfg)
	for _, r := range cfg.Rows {
		switch {
		case r.Delete:
			delete(values, r.Key)
		case r.IsPending():
			values[r.Key] = r.Pending
		}
	}
	return values
}

// mayEditContainer checks the root-only settings that an edit changes.
func mayEditContainer(c *rest.Call, cfg api.GuestConfig, e api.GuestEdit) error {
	before, after := nextValues(cfg), nextValues(cfg)
	for _, key := range slices.Concat(e.Delete, e.Revert) {
		delete(after, key)
	}
	for _, key := range e.Revert {
		if value, ok := cfg.Values[key]; ok {
			after[key] = value
		}
	}
	maps.Copy(after, e.Set)
	return mayChangeRootOnly(c, before, after)
}

// withoutLock returns a copy of values without the lock, which neither a clone nor a rollback carries over.
func withoutLock(values map[string]string) map[string]string {
	values = maps.Clone(values)
	delete(values, "lock")
	return values
}

// mayAttach refuses the volumes of a privileged container to other guests, which could plant programs there. It also
// keeps the volumes of VMs and of containers apart: the node's kernel mounts a container's volume, and a VM can write
// any bytes to one.
func mayAttach(ctx context.Context, guests api.Guests, c *rest.Call, set map[string]string) error {
	for key, value := range set {
		if base, _, _ := pveconf.SplitIndex(key); !namesVolume(base) {
			continue
		}
		for _, volume := range volumesOf(value) {
			_, name, _ := strings.Cut(volume, ":")
			owner, err := model.ParseVMID(ownerOf(name))
			if err == nil && owner != c.Args.VMID() {
				if err := mayControl(ctx, guests, c, owner, "use the volumes of"); err != nil {
					return err
				}
			}
			exists := name != "" && !strings.HasPrefix(volume, "/") && !newVolume.MatchString(name)
			if exists && c.Caller.ID() != access.Root && (guests.Kind(owner) == model.CT) != (c.Kind == model.CT) {
				return model.Errorf(model.ErrForbidden, "Permission check failed (only root@pam can attach %s, "+
					"because it was not created for a guest of type %s)", volume, c.Kind.Type())
			}
		}
	}
	return nil
}
