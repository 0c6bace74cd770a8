package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

type launchOptions struct {
	container, password bool
	keyFiles, set       []string
	memory, disk        string
	wait                time.Duration
}

// launchResult is the result of `sauh launch`.
type launchResult struct {
	api.Launched
	// Login is the command that logs in.
	Login string `json:"login,omitempty"`
}

func launchCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "launch IMAGE NAME", Short: "Create and start a VM or container from an image, ready to log in",
		Long: "Create a VM or container from an image, start it, and print the command that logs in.\n\n" +
			"IMAGE is a name from 'sauh image list', or a volume such as nas:import/debian.qcow2. The guest gets the " +
			"public keys in ~/.ssh and in your SSH agent, also under sudo. Without a key, it gets a password that is " +
			"shown once.",
		Example: "  sauh launch debian:13 web --ha\n  sauh launch debian:13 db --container --memory 2G --disk 20",
		Args:    command.Args("IMAGE", "NAME"),
	}
	var o launchOptions
	f := cmd.Flags()
	f.BoolVar(&o.container, "container", false, "launch a container instead of a VM")
	f.Bool("ha", false, "restart the guest on another node if its node fails")
	f.Bool("full", false, "copy the image instead of creating a linked clone")
	f.String("vmid", "", "guest ID (default: the next free one)")
	f.String("node", "", "node (default: chosen like an HA placement)")
	f.String("storage", "", "storage for the disk (default: one that you may use, shared if possible)")
	f.String("pool", "", "pool (default: yours, if you may create guests only there)")
	f.String("network", "", "network or bridge, or none (default: a network with DHCP, or else a bridge)")
	f.String("cores", "", "number of CPU cores (default 1)")
	f.StringVar(&o.memory, "memory", "", "memory in MiB, or with a unit (default 1G; 512M for a container)")
	f.StringVar(&o.disk, "disk", "", "disk size in GiB, or with a unit (default 10G; 4G for a container)")
	f.StringArrayVar(&o.keyFiles, "sshkeys", nil, "file with public SSH keys to use instead of yours; can be repeated")
	f.BoolVar(&o.password, "password", false, "generate a password instead of installing SSH keys")
	f.StringArrayVar(&o.set, "set", nil, "set any other guest option as KEY=VALUE; can be repeated")
	f.DurationVar(&o.wait, "wait", 0, "how long to wait for SSH; 0 does not wait (default 15m; 2m for a container)")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params, err := o.params(cmd)
		if err != nil {
			return err
		}
		keys, err := o.keys(ctx, env)
		if err != nil {
			return err
		}
		params.Set("image", args[0])
		params.Set("name", args[1])
		if keys != "" {
			params.Set("ssh-public-keys", keys)
		}
		var result launchResult
		if result.Launched, err = c.Launch(ctx, params); err != nil {
			return err
		}
		result.Login, err = followLaunch(ctx, env, c, result.UPID)
		// The password cannot be shown later, so the result is printed unless the guest is known to be gone.
		if failed, ok := errors.AsType[*client.TaskError](err); ok {
			if err = fmt.Errorf("launch of %s: %w", args[1], err); !api.LaunchMayRemain(failed.Task.ExitStatus) {
				return err
			}
			err = fmt.Errorf("%w; check whether guest %s exists", err, result.VMID)
		} else if err != nil {
			err = fmt.Errorf("%w; the launch may still be running: see 'sauh task log %s'", err, result.UPID)
		}
		return errors.Join(err, out.Print(result, func(w io.Writer) { result.print(w, args[1]) }))
	})
	return cmd
}

func (o *launchOptions) params(cmd *cobra.Command) (url.Values, error) {
	f, params := cmd.Flags(), url.Values{"config": o.set}
	for _, name := range []string{"vmid", "node", "storage", "pool", "network", "cores"} {
		if f.Changed(name) {
			params.Set(name, f.Lookup(name).Value.String())
		}
	}
	for _, name := range []string{"ha", "full"} {
		if f.Lookup(name).Value.String() == "true" {
			params.Set(name, "1")
		}
	}
	if o.container {
		params.Set("type", "lxc")
	}
	if f.Changed("wait") {
		params.Set("wait", strconv.Itoa(int((o.wait+time.Second-1)/time.Second)))
	}
	if o.password && len(o.keyFiles) > 0 {
		return nil, command.UsageError(cmd, "use only one of --password and --sshkeys")
	}
	if o.password && o.hasUserData() {
		return nil, command.UsageError(cmd, "custom user data replaces the password; omit --password")
	}
	for _, size := range []struct {
		name, text string
		unit       int64
	}{{"memory", o.memory, units.MiB}, {"disk", o.disk, units.GiB}} {
		if !f.Changed(size.name) {
			continue
		}
		n, err := strconv.ParseFloat(size.text, 64)
		if err != nil {
			bytes, err := units.ParseBytes(size.text)
			if err != nil {
				return nil, command.UsageError(cmd, "--%s: %q is not a size; use one such as 2G", size.name, size.text)
			}
			n = float64(bytes) / float64(size.unit)
		}
		params.Set(size.name, strconv.FormatFloat(n, 'f', -1, 64))
	}
	return params, nil
}

// hasUserData reports whether a snippet defines the guest's users. The last cicustom counts.
func (o *launchOptions) hasUserData() (has bool) {
	for _, entry := range o.set {
		if value, ok := strings.CutPrefix(entry, "cicustom="); ok {
			custom, _ := pveconf.ParseCICustom(value) // the server reports an error
			has = custom.User != ""
		}
	}
	return has
}

// keys returns the public keys to install, and says where they come from.
func (o *launchOptions) keys(ctx context.Context, env *command.Env) (string, error) {
	var all []string
	for _, file := range o.keyFiles {
		text, err := command.ReadPublicKeys("--sshkeys", file)
		if err != nil {
			return "", err
		}
		if text == "" {
			return "", fmt.Errorf("--sshkeys: %s has no key; use a file such as ~/.ssh/id_ed25519.pub", file)
		}
		all = append(all, text)
	}
	if len(all) > 0 || o.password || o.hasUserData() {
		return strings.Join(all, "\n"), nil
	}
	found := findKeys(ctx, env.Getenv)
	if len(found.lines) == 0 {
		fmt.Fprintln(env.Stderr, "found no SSH key, so the guest gets a password")
	} else {
		fmt.Fprintln(env.Stderr, output.Escape("using the SSH keys of "+output.Enumerate(found.sources)))
	}
	return strings.Join(found.lines, "\n"), nil
}

// followLaunch shows the steps of a launch on standard error, and returns the command that logs in.
func followLaunch(ctx context.Context, env *command.Env, c *client.Client, upid string) (login string, err error) {
	activity := output.NewActivity(env.Stderr, "launch")
	defer activity.Clear()
	err = c.WaitTask(ctx, upid, func(line string) {
		if command.IsNotable(line) {
			activity.Clear()
			env.Warn(line)
		} else if _, step, ok := strings.Cut(line, " "+api.LaunchStepPrefix); ok {
			activity.Clear()
			fmt.Fprintln(env.Stderr, output.OneLine(step))
		} else if _, text, ok := strings.Cut(line, " "+api.LaunchLoginPrefix); ok {
			login = text
		}
	}, activity.Progress)
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	return login, err
}

func (l launchResult) print(w io.Writer, name string) {
	fmt.Fprintln(w, output.Escape(fmt.Sprintf("%s is guest %s on node %s", name, l.VMID, l.Node)))
	if l.Password != "" {
		fmt.Fprintln(w, output.Escape(fmt.Sprintf("password of %s (shown only now): %s", l.User, l.Password)))
	}
	if l.Login != "" {
		fmt.Fprintln(w, output.OneLine(api.LaunchLoginPrefix+l.Login))
	}
}
