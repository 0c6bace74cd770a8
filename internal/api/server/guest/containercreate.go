package guest

import (
	"cmp"
	"context"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// defaultStorage holds the root volume of a container if the request names no storage, as in Proxmox VE.
const defaultStorage = "local"

// bareSize is a rootfs that is only a size in GiB.
var bareSize = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?$`)

func (h *Lifecycle) containerCreateRoute() rest.Route {
	return rest.WithTimeout(openBackupTimeout, rest.WithGuestKeys(rest.OnNode("POST /nodes/{node}/lxc",
		h.containerCreate,
		rest.Required(rest.VMID()), rest.Required(rest.Text("ostemplate")), rest.Text("storage"),
		rest.Secret(rest.Text("password")),
		rest.Secret(rest.Text("ssh-public-keys")), rest.Flag("ignore-unpack-errors"), rest.Flag("start"),
		rest.Text("pool"),
		rest.Flag("ha-managed"), rest.Number("bwlimit"), rest.Flag("restore"), rest.Flag("force"), rest.Flag("unique"),
		rest.OneOf("format", api.FormatAuto, "raw", "qcow2"), rest.Flag("guest-only"))))
}

func (h *Lifecycle) containerCreate(ctx context.Context, c *rest.Call) (any, error) {
	source := &api.ContainerSource{
		Template: c.Args["ostemplate"], Storage: c.Args["storage"], Password: c.Args["password"],
		SSHKeys: c.Args["ssh-public-keys"], IgnoreUnpackErrors: c.Args.Bool("ignore-unpack-errors"),
	}
	if isRestore(c) && c.Args.Has("format") {
		return nil, rest.InvalidParam("format", "a restore takes the format from the backup and the storage; omit it")
	}
	if isRestore(c) {
		return h.restores.restore(ctx, c, source.Template, source)
	}
	for _, name := range []string{"unique", "guest-only"} {
		if c.Args.Bool(name) {
			return nil, rest.InvalidParam("restore", "missing property - '%s' requires this property", name)
		}
	}
	// Clients send force, which only lets a restore overwrite a container, with every create.
	for _, name := range []string{"bwlimit", "force"} {
		if c.Args.Has(name) && c.Args[name] != "0" {
			c.Warn("%s has no effect: it applies only to restoring a backup", name)
		}
	}
	return h.create(ctx, c, source)
}

// completeContainer adds the defaults of the API to the settings of a new container.
func completeContainer(set map[string]string, a rest.Args) {
	set["unprivileged"] = cmp.Or(set["unprivileged"], "1")
	if size, _, _ := strings.Cut(set["rootfs"], ","); bareSize.MatchString(size) {
		set["rootfs"] = cmp.Or(a["storage"], defaultStorage) + ":" + set["rootfs"]
	}
}

// settingsOf returns the parameters of a request that are configuration keys.
func settingsOf(c *rest.Call) map[string]string {
	set := map[string]string{}
	for k, v := range c.Args {
		if pveconf.KeysOf(c.Kind).Settable(k) {
			set[k] = v
		}
	}
	return set
}
