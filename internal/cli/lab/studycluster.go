package lab

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/testbed"
)

// clusterFlags are the flags with which `sauh study run` experiments on the user's own cluster instead of a test
// cluster.
type clusterFlags struct {
	enabled, yes     bool
	address, gateway string
	fenceFile        string
	faults           []string
	config           testbed.ClusterConfig
}

func (c *clusterFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&c.enabled, "cluster", false, "use the cluster of 'sauh login' instead of a lab")
	f.StringVar(&c.address, "address", "",
		"with --cluster: unused IPv4 address for the guest, such as 192.168.1.200/24")
	f.StringVar(&c.gateway, "gateway", "", "with --cluster: the guest's gateway, if this machine is in another network")
	f.StringVar(&c.config.Bridge, "bridge", "vmbr0", "with --cluster: bridge for the guest")
	f.IntVar(&c.config.VLAN, "vlan", 0, "with --cluster: VLAN tag for the guest")
	f.StringVar(&c.config.Node, "node", "",
		"with --cluster: node that runs the guest and fails (default: the one with the fewest guests)")
	f.StringSliceVar(&c.faults, "faults", nil,
		"with --cluster: allow faults: bmc (power cuts through the BMCs), manual (you pull the cables), or both")
	f.StringVar(&c.fenceFile, "fence-config", "", "with --faults bmc: file with the output of 'sauh ha fence file'")
	f.BoolVar(&c.yes, "yes", false, "with --faults: do not ask for confirmation")
}

func (c *clusterFlags) parse(cmd *cobra.Command) (err error) {
	config := &c.config
	if config.Address, err = netip.ParsePrefix(c.address); err != nil || !usableAddress(config.Address) {
		return command.UsageError(cmd, "--cluster requires --address with an unused IPv4 address and the prefix "+
			"length of its network, such as 192.168.1.200/24")
	}
	if c.gateway != "" {
		config.Gateway, err = netip.ParseAddr(c.gateway)
		if err != nil || !config.Address.Contains(config.Gateway) || config.Gateway == config.Address.Addr() {
			return command.UsageError(cmd, "--gateway must be another address in the guest's network %s",
				config.Address.Masked())
		}
	}
	if cmd.Flags().Changed("vlan") && (config.VLAN < 1 || config.VLAN > 4094) {
		return command.UsageError(cmd, "--vlan must be between 1 and 4094, not %d", config.VLAN)
	}
	for _, kind := range c.faults {
		if kind != "bmc" && kind != "manual" {
			return command.UsageError(cmd, "--faults accepts bmc, manual or bmc,manual, not %q", kind)
		}
	}
	if c.yes && len(c.faults) == 0 {
		return command.UsageError(cmd, "--yes confirms faults: add --faults, or omit it")
	}
	config.BMC, config.Manual = slices.Contains(c.faults, "bmc"), slices.Contains(c.faults, "manual")
	switch {
	case config.BMC && c.fenceFile == "":
		return command.UsageError(cmd, "--faults bmc requires --fence-config FILE: create it as root on a node with "+
			"`sauh ha fence file >fence.cfg`")
	case c.fenceFile == "":
		return nil
	case !config.BMC:
		return command.UsageError(cmd, "--fence-config is for power cuts: add --faults bmc, or omit it")
	}
	text, err := command.ReadTextFile(c.fenceFile)
	if err == nil {
		config.FenceDevices, err = pveconf.ParseFence([]byte(text))
	}
	if err != nil {
		return fmt.Errorf(
			"read --fence-config: %w; create the file as root on a node with `sauh ha fence file >fence.cfg`", err,
		)
	}
	return nil
}

// usableAddress reports whether p is an IPv4 host address: neither its network's first nor its last.
func usableAddress(p netip.Prefix) bool {
	a := p.Addr()
	return a.Is4() && a.IsGlobalUnicast() && a != p.Masked().Addr() && p.Contains(a.Next())
}

// connect sets o.Cluster. The caller calls the returned function when the study is over.
func (c *clusterFlags) connect(
	cmd *cobra.Command, env *command.Env, o *study.Options,
) (closeCluster func(), err error) {
	if err := c.parse(cmd); err != nil {
		return nil, err
	}
	login, err := env.ReadLogin()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New(
			"--cluster uses the cluster that you have logged in to: run `sauh login` first, as the same user",
		)
	} else if err != nil {
		return nil, err
	}
	config := c.config
	config.Login, config.Header = login.Client(), client.TokenHeader(login.Token, login.Secret)
	config.Storages, config.Operator = o.Storages, operator{env, c.yes}
	if o.Cluster, err = testbed.Connect(cmd.Context(), config); err != nil {
		config.Login.Close()
		return nil, err
	}
	return func() { o.Cluster.Close(); config.Login.Close() }, nil
}

// operator relays the experiment runner's notices and questions to the user on standard error.
type operator struct {
	env *command.Env
	yes bool
}

func (o operator) Notify(format string, args ...any) {
	fmt.Fprintln(o.env.Stderr, output.Escape(fmt.Sprintf(format, args...)))
}

func (o operator) Secret(what string) (string, error) { return o.env.ReadSecret(what) }

func (o operator) Confirm(question string) (bool, error) {
	if o.yes {
		return true, nil
	}
	ok, err := o.env.Confirm(question)
	if errors.Is(err, io.EOF) {
		err = errors.New("the faults require a confirmation, and nothing was changed: answer yes, or add --yes")
	}
	return ok, err
}
