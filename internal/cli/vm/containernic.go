package vm

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
)

// nicFlags are the flags that each set one part of a container's net0.
type nicFlags struct {
	cmd   *cobra.Command
	parts []command.Setting
}

func newNICFlags(cmd *cobra.Command) *nicFlags {
	n := &nicFlags{cmd: cmd, parts: []command.Setting{
		{Flag: "bridge", Key: "bridge", Help: "bridge of the first NIC"},
		{Flag: "vlan", Key: "tag", Help: "VLAN of the first NIC"},
		{Flag: "ip", Key: "ip", Help: "IPv4 address, such as 192.0.2.21/24, or dhcp or manual"},
		{Flag: "gateway", Key: "gw", Help: "IPv4 gateway"},
		{Flag: "ip6", Key: "ip6", Help: "IPv6 address, such as 2001:db8::21/64, or auto, dhcp or manual"},
		{Flag: "gateway6", Key: "gw6", Help: "IPv6 gateway"},
	}}
	for _, part := range n.parts {
		cmd.Flags().String(part.Flag, "", part.Help)
	}
	return n
}

func (n *nicFlags) given() []command.Setting {
	return slices.DeleteFunc(slices.Clone(n.parts), func(s command.Setting) bool {
		return !n.cmd.Flags().Changed(s.Flag)
	})
}

// edit applies the flags to the NIC of an existing container. A nil receiver has no flags.
func (n *nicFlags) edit(
	ctx context.Context, c *client.Client, node string, id model.VMID, set map[string]string,
) error {
	if n == nil || len(n.given()) == 0 {
		return nil
	}
	cfg, err := c.GuestConfig(ctx, node, id, false)
	if err != nil {
		return err
	}
	return n.apply(cfg.Values["net0"], set)
}

// apply sets net0 to the old value, or to a new NIC if that is "", with the parts that the flags name replaced.
func (n *nicFlags) apply(old string, set map[string]string) error {
	given := n.given()
	if len(given) == 0 {
		return nil
	}
	if _, both := set["net0"]; both {
		return command.UsageError(n.cmd, "--%s changes net0, which is also set as a whole; use one of them",
			given[0].Flag)
	}
	if old == "" {
		if old = "name=eth0,bridge=vmbr0"; !n.cmd.Flags().Changed("ip6") {
			old += ",ip=dhcp"
		}
	}
	options := strings.Split(old, ",")
	remove := func(key string) {
		options = slices.DeleteFunc(options, func(o string) bool { return strings.HasPrefix(o, key+"=") })
	}
	for _, part := range given {
		value := n.cmd.Flags().Lookup(part.Flag).Value.String()
		if strings.ContainsAny(value, ",=") {
			return command.UsageError(n.cmd, "--%s takes a single value, not %q", part.Flag, value)
		}
		if remove(part.Key); value != "" {
			options = append(options, part.Key+"="+value)
		}
		if version, isAddress := strings.CutPrefix(part.Key, "ip"); isAddress && !strings.Contains(value, "/") {
			remove("gw" + version) // only a static address has a gateway
		}
	}
	for _, version := range []string{"", "6"} {
		static := func(o string) bool { return strings.HasPrefix(o, "ip"+version+"=") && strings.Contains(o, "/") }
		if gateway, _ := n.cmd.Flags().GetString("gateway" + version); gateway != "" &&
			!slices.ContainsFunc(options, static) {
			return command.UsageError(n.cmd, "--gateway%s requires a static address: use --ip%[1]s ADDRESS/PREFIX",
				version)
		}
	}
	set["net0"] = strings.Join(options, ",")
	return nil
}
