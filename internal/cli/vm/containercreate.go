package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// containerFlags are the flags of `sauh ct create`.
type containerFlags struct {
	cmd                               *cobra.Command
	keys                              *settings
	node, storage, disk, sshKeys      string
	prompt, stdinPassword, privileged bool
	request                           api.CreateGuestRequest
}

func ctCreate(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create VMID TEMPLATE", Short: "Create a container from a template",
		Long: `TEMPLATE is a tar archive of a root file system (plain, gz, xz or zst) or an OCI image archive. It is
either a volume, such as nas:vztmpl/debian.tar.zst, or a file on the container's node.

--bridge, --vlan or an address flag gives the container the NIC eth0, by default on vmbr0 with DHCP.
An unprivileged container gets --features nesting=1, which systemd needs to sandbox its services.
Use --set onboot=1 to start the container whenever its node boots.`,
		Example: "  sauh ct create 200 nas:vztmpl/debian.tar.zst --hostname web --storage nas --ip dhcp --start\n" +
			"  sauh ct create 201 ./alpine.tar.xz --disk 2 --memory 256 --ip 192.0.2.21/24 --gateway 192.0.2.1 \\\n" +
			"      --sshkeys ~/.ssh/id_ed25519.pub --password",
	}
	o := &containerFlags{cmd: cmd, keys: ctSettingFlags(cmd)}
	f := cmd.Flags()
	f.StringVar(&o.node, "node", client.LocalNode, "node on which to create the container")
	f.StringVar(&o.request.Pool, "pool", "", "add the container to this pool")
	f.StringVar(&o.storage, "storage", "", "storage for the root volume (default local)")
	f.StringVar(&o.disk, "disk", "", "size of the root volume in GiB, or with a unit, such as 512M (default 4)")
	f.StringVar(&o.request.Format, "format", api.FormatAuto,
		"format of the new volumes: raw, qcow2, or auto for the one that supports snapshots")
	f.StringVar(&o.sshKeys, "sshkeys", "", "file with public SSH keys for root")
	f.BoolVar(&o.prompt, "password", false, "prompt for root's password")
	f.BoolVar(&o.stdinPassword, "password-stdin", false, "read root's password from standard input")
	f.BoolVar(&o.privileged, "privileged", false,
		"make the container's root the node's root; only for trusted workloads")
	f.BoolVar(&o.request.Start, "start", false, "start the container after creating it")
	f.BoolVar(&o.request.HAManaged, "ha", false, "make the container HA-managed; its volumes must be on shared storage")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 2 && o.prompt { // the usual error would print the password
			return command.UsageError(cmd, "--password takes no value: it prompts; in a script, use --password-stdin")
		}
		return command.Args("VMID", "TEMPLATE")(cmd, args)
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		r := o.request
		if r.VMID, err = model.ParseVMID(args[0]); err != nil {
			return err
		}
		if r.Params, err = o.params(); err != nil {
			return err
		}
		r.Container = &api.ContainerSource{Storage: o.storage}
		if r.Container.Template, err = resolveTemplate(ctx, env, c, o.node, args[1]); err != nil {
			return err
		}
		if err := o.readCredentials(env, r.Container); err != nil {
			return err
		}
		return explainUnknownKeys(env, cmd, createGuest(ctx, env, c, o.node, r, "creation", "created"))
	})
	return cmd
}

// params returns the container's configuration.
func (o *containerFlags) params() (map[string]string, error) {
	params, err := o.keys.read()
	if err != nil {
		return nil, err
	}
	if _, set := params["unprivileged"]; set {
		return nil, command.UsageError(o.cmd, "containers are unprivileged by default; use --privileged to change that")
	}
	params["unprivileged"] = bit(!o.privileged)
	if _, set := params["features"]; !set && !o.privileged {
		params["features"] = "nesting=1"
	}
	if _, set := params["rootfs"]; set && o.storage+o.disk != "" {
		return nil, command.UsageError(o.cmd, "use either --rootfs, or --storage and --disk")
	}
	if o.disk != "" {
		gib, err := parseGiB(o.disk)
		if err != nil {
			return nil, command.UsageError(o.cmd,
				"--disk must be a size of at least 16M, such as 8, 8G or 512M, not %q", o.disk)
		}
		params["rootfs"] = cmp.Or(o.storage, "local") + ":" + strconv.FormatFloat(gib, 'f', -1, 64)
	}
	return params, o.keys.nic.apply("", params)
}

// parseGiB reads a volume's size, whose default unit is GiB.
func parseGiB(text string) (float64, error) {
	if strings.Trim(text, "0123456789.") == "" {
		text += "G"
	}
	size, err := units.ParseBytes(text)
	if err == nil && size < 16*units.MiB {
		err = errors.New("too small")
	}
	return float64(size) / float64(units.GiB), err
}

func (o *containerFlags) readCredentials(env guestEnv, source *api.ContainerSource) (err error) {
	if o.sshKeys != "" {
		if source.SSHKeys, err = command.ReadPublicKeys("--sshkeys", o.sshKeys); err != nil {
			return err
		}
	}
	if o.prompt || o.stdinPassword {
		source.Password, err = env.ReadNewPassword()
	}
	return err
}

// resolveTemplate returns a volume ID or an absolute path unchanged, and makes a relative path absolute.
func resolveTemplate(ctx context.Context, env guestEnv, c *client.Client, node, template string) (string, error) {
	if name, _, found := strings.Cut(template, ":"); found && !strings.Contains(name, "/") || template[0] == '/' {
		return template, nil
	}
	if _, err := os.Stat(template); errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("file %s does not exist; name a template on a storage as STORAGE:vztmpl/NAME, and list "+
			"them with 'sauh storage content STORAGE'", template)
	}
	elsewhere, err := isRemoteNode(ctx, env.Env, c, node)
	if err != nil {
		return "", err
	}
	if elsewhere {
		return "", fmt.Errorf("%s is a file on this host, not on the container's node; upload it with "+
			"'sauh storage upload STORAGE FILE --content vztmpl', and use the volume", template)
	}
	return filepath.Abs(template)
}
