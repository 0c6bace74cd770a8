package network

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/netconf"
)

// setting is a flag and its API parameter.
type setting struct {
	flag, param, usage string
	boolean            bool
}

func settings() []setting {
	return []setting{
		{"cidr", "cidr", "IPv4 address with prefix length, such as 192.0.2.11/24", false},
		{"gateway", "gateway", "IPv4 default gateway", false},
		{"cidr6", "cidr6", "IPv6 address with prefix length", false},
		{"gateway6", "gateway6", "IPv6 default gateway", false},
		{"mtu", "mtu", "MTU in bytes", false},
		{"autostart", "autostart", "bring the interface up at boot and when changes are applied", true},
		{"comment", "comments", "description", false},
		{"ports", "bridge_ports", "ports of a bridge, separated by commas", false},
		{"vlan-aware", "bridge_vlan_aware", "let a bridge filter VLANs", true},
		{
			"vids", "bridge_vids", "VLANs on the ports of a VLAN-aware bridge, such as 10,100-199 (default 2-4094)",
			false,
		},
		{"slaves", "slaves", "NICs of a bond, separated by commas", false},
		{"bond-mode", "bond_mode", "mode of a bond: " + strings.Join(netconf.BondModes(), ", "), false},
		{"bond-primary", "bond-primary", "preferred NIC of an active-backup bond", false},
		{"hash-policy", "bond_xmit_hash_policy", "hash policy of a bond: layer2, layer2+3 or layer3+4", false},
		{"vlan-id", "vlan-id", "ID of a VLAN whose name does not contain it", false},
		{"vlan-raw-device", "vlan-raw-device", "parent of a VLAN whose name does not contain it", false},
	}
}

// settingFlags adds the flags and returns a function that reads those that were given.
func settingFlags(cmd *cobra.Command, autostart bool) func() url.Values {
	for _, s := range settings() {
		if s.boolean {
			cmd.Flags().Bool(s.flag, autostart && s.flag == "autostart", s.usage)
		} else {
			cmd.Flags().String(s.flag, "", s.usage)
		}
	}
	return func() url.Values {
		params := url.Values{}
		for _, s := range settings() {
			switch f := cmd.Flags().Lookup(s.flag); {
			case s.boolean && f.Value.String() == "true":
				params.Set(s.param, "1")
			case f.Changed && s.boolean:
				params.Set(s.param, "0")
			case f.Changed:
				params.Set(s.param, f.Value.String())
			}
		}
		return params
	}
}

// takeEmpty removes the parameters without a value and returns their names.
func takeEmpty(params url.Values) []string {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(params)) {
		if params.Get(name) == "" {
			names = append(names, name)
			params.Del(name)
		}
	}
	return names
}

// withFlagNames replaces the names of rejected parameters in an API error with those of their flags.
func withFlagNames(err error) error {
	var refused *client.Error
	if !errors.As(err, &refused) || len(refused.Errors) == 0 {
		return err
	}
	prefixes := map[string]string{"type": "--type: ", "delete": "--delete: "}
	for _, s := range settings() {
		prefixes[s.param] = "--" + s.flag + ": "
	}
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(refused.Errors)) {
		text := refused.Errors[name]
		switch { // the API's schema allows more than Sauh does
		case name == "bond_mode" && strings.Contains(text, "enumeration"):
			text = "use one of " + strings.Join(netconf.BondModes(), ", ")
		case name == "iface" && strings.Contains(text, "characters long"):
			text = "an interface name must have 2 to 15 characters"
		}
		texts = append(texts, prefixes[name]+text)
	}
	return errors.New(strings.Join(texts, "; "))
}

// reportStaged returns the error of an edit, or prints that the edit was staged.
func reportStaged(env *command.Env, err error, what, node string) error {
	if err != nil {
		return withFlagNames(err)
	}
	env.Say("staged %s; activate it with %s", what, commandLine("apply", node))
	return nil
}

func create(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create INTERFACE", Short: "Stage a new bridge, bond or VLAN", Args: command.Args("INTERFACE"),
		Example: "  sauh network create bond0 --type bond --slaves ens5,ens6 --bond-mode 802.3ad\n" +
			"  sauh network create vmbr1 --type bridge --ports bond0 --vlan-aware\n" +
			"  sauh network create vmbr1.20 --type vlan --cidr 10.0.20.11/24",
	}
	node, given := nodeFlag(cmd), settingFlags(cmd, true)
	kind := cmd.Flags().String("type", "", "bridge, bond or vlan")
	_ = cmd.MarkFlagRequired("type")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if !slices.Contains([]string{netconf.Bridge, netconf.Bond, netconf.VLAN}, *kind) {
			return command.UsageError(cmd, "--type must be bridge, bond or vlan")
		}
		params := given()
		takeEmpty(params)
		params.Set("iface", args[0])
		params.Set("type", *kind)
		return reportStaged(env, c.CreateInterface(ctx, *node, params), "the creation of "+args[0], *node)
	})
	return cmd
}

func set(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set INTERFACE", Short: "Stage changes to a network interface", Args: command.Args("INTERFACE"),
		Example: "  sauh network set vmbr0 --ports ens7 --mtu 9000\n  sauh network set ens5 --delete cidr",
	}
	node, given := nodeFlag(cmd), settingFlags(cmd, false)
	deletions := cmd.Flags().StringSlice("delete", nil, "settings to remove, by the names of their flags")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params := given()
		deleted := takeEmpty(params)
		for _, name := range *deletions {
			if at := slices.IndexFunc(settings(), func(s setting) bool { return s.flag == name }); at >= 0 {
				name = settings()[at].param
			}
			deleted = append(deleted, name)
		}
		if len(deleted) > 0 {
			params.Set("delete", strings.Join(deleted, ","))
		}
		if len(params) == 0 {
			return command.UsageError(cmd, "specify at least one setting to change")
		}
		old, err := c.Interface(ctx, *node, args[0])
		if err != nil {
			return withFlagNames(err)
		}
		// An address has no effect on an interface that is not started.
		if (params.Has("cidr") || params.Has("cidr6")) && !params.Has("autostart") &&
			!slices.Contains(deleted, "autostart") {
			params.Set("autostart", "1")
		}
		params.Set("type", field(old, "type"))
		return reportStaged(env, c.UpdateInterface(ctx, *node, args[0], params), "the change to "+args[0], *node)
	})
	return cmd
}

func remove(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove INTERFACE", Short: "Stage the removal of a network interface", Args: command.Args("INTERFACE"),
		Example: "  sauh network remove vmbr1",
	}
	node := nodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return reportStaged(env, c.RemoveInterface(ctx, *node, args[0]), "the removal of "+args[0], *node)
	})
	return cmd
}
