// Package setup implements `sauh init`, and the hidden commands that the Debian package runs when it is upgraded or
// removed. Start reading at [Commands].
package setup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/setup"
)

// Commands returns the top-level commands that set a machine up.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{initCommand(env, thisMachine), packageCommand(env)}
}

func thisMachine() (setup.Machine, error) {
	if os.Geteuid() != 0 {
		return setup.Machine{}, errors.New("preparing a node requires root privileges: use sudo")
	}
	self, err := os.Executable()
	return setup.Machine{
		Root: "/", Program: self, Interfaces: network.Interfaces, Network: ifupdown.System{Root: "/"}, Run: sys.Output,
		Now: time.Now,
	}, err
}

// initRun is one run of `sauh init`.
type initRun struct {
	env *command.Env
	setup.Options
	yes, dryRun bool
	answers     *bufio.Reader
}

func initCommand(env *command.Env, machine func() (setup.Machine, error)) *cobra.Command {
	r := &initRun{env: env}
	cmd := &cobra.Command{
		Use: "init", Short: "Prepare this machine as a node",
		Long: `Set the host name, move the management address into a bridge, assign the cluster address, configure
/etc/hosts, chrony, the watchdog, the LVM filter and the storage 'local', pin the names of the NICs,
and start the services.

The command asks for what the flags do not specify, shows its plan and waits for confirmation. It
backs up the files that it changes in /var/backups/sauh. Running it again completes what is missing.

It ends with 'sauh doctor'. The exit status is 0 unless a step fails (1) or doctor finds errors (3).`,
		Example: "  sauh init\n  sauh init --yes --node n1 --mgmt 192.0.2.11 --cluster 198.51.100.11/24 " +
			"--cluster-nic eno2",
		Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := machine()
			if err != nil {
				return err
			}
			return r.run(cmd.Context(), m)
		},
	}
	f := cmd.Flags()
	f.StringVar(&r.Node, "node", "", "name of the node, which also becomes its host name (default: the host name)")
	f.StringVar(&r.Mgmt, "mgmt", "",
		"existing address on the management network (default: the one with the default route)")
	f.StringVar(&r.Cluster, "cluster", "",
		"existing address on the cluster network, ADDRESS/LENGTH with --cluster-nic, or none (default: none)")
	f.StringVar(&r.ClusterNIC, "cluster-nic", "", "unconfigured NIC that gets the cluster address")
	f.StringVar(&r.Bridge, "bridge", "", "bridge for guests, created if it does not exist (default: vmbr0)")
	f.StringVar(&r.Watchdog, "watchdog", "",
		"watchdog device, none, or auto for a hardware watchdog or else softdog (default: auto)")
	f.StringVar(&r.LocalStorage, "local-storage", "",
		"directory of the storage 'local', or none (default: /var/lib/vz)")
	f.StringSliceVar(&r.NTP, "ntp", nil, "additional time servers for chrony")
	f.StringSliceVar(&r.Peers, "peer", nil, "other nodes to add to /etc/hosts, as NAME=ADDRESS")
	f.StringVar(&r.Repository, "repository", "", "address of the APT repository from which Sauh is updated")
	f.StringVar(&r.RepositoryKey, "repository-key", "", "file with the public key that signs the repository")
	f.BoolVarP(&r.yes, "yes", "y", false, "use the defaults and do not ask for confirmation")
	f.BoolVar(&r.dryRun, "dry-run", false, "show the plan for the flags and defaults, without questions or changes")
	return cmd
}

func (r *initRun) run(ctx context.Context, m setup.Machine) error {
	r.answers = bufio.NewReader(r.env.Stdin)
	plan, err := r.plan(ctx, m)
	if invalid := new(model.InvalidError); errors.As(err, &invalid) {
		return fmt.Errorf("--%s: %s", invalid.Param, invalid.Msg)
	} else if err != nil {
		return err
	}
	r.show(plan)
	if r.dryRun {
		return nil
	}
	if !r.yes && len(plan.Steps) > 0 {
		answer, err := r.ask("Apply this plan? (yes/no)", "")
		if err != nil {
			return err
		}
		if answer != "yes" && answer != "y" {
			return errors.New("canceled; nothing was changed")
		}
	}
	// Finish even if the network change breaks the administrator's SSH session.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP, syscall.SIGPIPE)
	defer signal.Stop(hangups)
	shown := len(plan.Warnings)
	if err := plan.Apply(ctx, func(s setup.Step) { r.env.Say("==> %s", s.Summary) }); err != nil {
		return err
	}
	for _, w := range plan.Warnings[shown:] {
		fmt.Fprintln(r.env.Stderr, "warning: "+w)
	}
	return r.runDoctor(ctx, plan.Member)
}

// plan asks for the missing options and returns the plan. If the plan rejects an answer, it asks that question again.
func (r *initRun) plan(ctx context.Context, m setup.Machine) (*setup.Plan, error) {
	if r.yes || r.dryRun {
		return m.Plan(ctx, r.Options)
	}
	asked := map[string]*string{
		"node": &r.Node, "mgmt": &r.Mgmt, "cluster": &r.Cluster, "cluster-nic": &r.ClusterNIC, "bridge": &r.Bridge,
	}
	maps.DeleteFunc(asked, func(_ string, value *string) bool { return *value != "" })
	for {
		if err := r.interview(ctx, m); err != nil {
			return nil, err
		}
		plan, err := m.Plan(ctx, r.Options)
		invalid := new(model.InvalidError)
		if !errors.As(err, &invalid) || asked[invalid.Param] == nil {
			return plan, err
		}
		fmt.Fprintln(r.env.Stderr, "error: "+invalid.Msg)
		*asked[invalid.Param] = ""
		for _, related := range []string{"cluster", "cluster-nic"} { // either may be the one to correct
			if value := asked[related]; value != nil && strings.HasPrefix(invalid.Param, "cluster") {
				*value = ""
			}
		}
	}
}

// interview asks for the options that no flag has set.
func (r *initRun) interview(ctx context.Context, m setup.Machine) error {
	d, err := m.Defaults(ctx)
	if err != nil {
		return err
	}
	links, err := m.Interfaces(ctx)
	if err != nil {
		return err
	}
	if r.Mgmt == "" || r.Cluster == "" {
		fmt.Fprintln(r.env.Stderr, "Interfaces:")
		for _, l := range links {
			fmt.Fprintf(r.env.Stderr, "  %-16s%-8s%s\n", l.Name, l.Kind, strings.Trim(fmt.Sprint(l.Addresses), "[]"))
		}
	}
	fill := func(value *string, question, suggestion string) {
		if *value == "" && err == nil {
			*value, err = r.ask(question, suggestion)
		}
	}
	fill(&r.Node, "Node name", d.Node)
	fill(&r.Mgmt, "Management address", d.Mgmt)
	fill(&r.Cluster, "Cluster address (an existing one, ADDRESS/LENGTH for a new one, or none)", d.Cluster)
	if strings.Contains(r.Cluster, "/") {
		fill(&r.ClusterNIC, "NIC for the cluster network", setup.SuggestNIC(links, r.Cluster))
	}
	fill(&r.Bridge, "Bridge for guests", d.Bridge)
	return err
}

// ask returns suggestion for an empty answer.
func (r *initRun) ask(question, suggestion string) (string, error) {
	if suggestion != "" {
		question += " [" + suggestion + "]"
	}
	fmt.Fprintf(r.env.Stderr, "%s: ", question)
	answer, err := r.answers.ReadString('\n')
	if err != nil {
		fmt.Fprintln(r.env.Stderr)
	}
	if errors.Is(err, io.EOF) {
		return "", errors.New("no answer on standard input; nothing was changed; use --yes to run without questions")
	}
	return cmp.Or(strings.TrimSpace(answer), suggestion), err
}

func (r *initRun) show(plan *setup.Plan) {
	if len(plan.Steps) == 0 {
		r.env.Say("This machine is already prepared.")
	} else {
		r.env.Say("Plan (changed files are backed up in %s):", plan.Backups)
	}
	for n, s := range plan.Steps {
		r.env.Say("%3d. %s", n+1, s.Summary)
		for _, line := range s.Details {
			r.env.Say("       %s", strings.ReplaceAll(line, "\t", "    "))
		}
	}
	for _, w := range plan.Warnings {
		fmt.Fprintln(r.env.Stderr, "warning: "+w)
	}
}

// runDoctor runs `sauh doctor` once the agent (the per-node daemon) responds. Warnings are normal on a new node and do
// not fail the command.
func (r *initRun) runDoctor(ctx context.Context, member bool) error {
	c := r.env.LocalClient()
	defer c.Close()
	r.env.Say("==> run sauh doctor")
	err := await(ctx, agentTimeout, func(ctx context.Context) error {
		_, err := c.Version(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("the agent did not start: %w; see 'journalctl -u sauh-agent'", err)
	}
	const foundWarnings command.ExitStatus = 2
	if err := r.env.Dispatch(ctx, "doctor"); err != nil && !errors.Is(err, foundWarnings) {
		return err
	}
	if member {
		return nil
	}
	r.env.Say("The node is ready. Run 'sauh cluster create NAME' on the first node, or 'sauh cluster join' on another.")
	// If the agent cannot report the address of its web UI, the hint above is enough.
	if info, err := c.NodeInfo(ctx, "localhost"); err == nil && info.Standalone != nil && !info.Standalone.Unavailable {
		r.env.Say("Or do either in a browser: log in as root at %s", info.Standalone.URL)
		r.env.Say("The SHA-256 fingerprint of its certificate is\n  %s", info.Standalone.Fingerprint)
	}
	return nil
}

// agentTimeout covers the start of an agent that tests KVM on a slow machine.
const agentTimeout = 5 * time.Minute

// await calls try until it succeeds, and returns its last error after the timeout.
func await(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := try(limited)
		if err == nil {
			return nil
		}
		if !wait.Sleep(limited, 200*time.Millisecond) {
			return cmp.Or(ctx.Err(), err)
		}
	}
}
