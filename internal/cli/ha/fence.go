package ha

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func fenceCommand(env *command.Env) *cobra.Command {
	return command.Group("fence", "Manage fence devices, which allow recovery before a node's lease expires",
		"  sauh ha fence set redfish n2-bmc node=n2 address=10.0.9.2 user=sauh fingerprint=AB:CD… --password-stdin "+
			"<secret\n  sauh ha fence test n2",
		fenceList(env), fenceSet(env), fenceRemove(env), fenceFile(env), fenceTest(env, "test"))
}

func fenceList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List fence devices with their grade and last test result", Example: "  sauh ha fence list",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.FenceMethods(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) { printMethods(env, w, list) })
	})
	return cmd
}

func printMethods(env *command.Env, w io.Writer, list []api.HAFenceMethod) {
	rows := [][]string{{"NODE", "DEVICE", "STATUS", "LAST TEST", "RESULT"}}
	for _, f := range list {
		result := f.TestError
		switch {
		case f.TestedAt == 0:
			result = ""
		case f.TestError == "" && f.PoweredOff:
			result = fmt.Sprintf("powered off the node in %.1f s", float64(f.TookMS)/1000)
		case f.TestError == "":
			result = fmt.Sprintf("responded in %.1f s", float64(f.TookMS)/1000)
		}
		rows = append(rows, []string{
			f.Node, f.Method, gradeLabel(f.Grade), cmp.Or(env.FormatTime(f.TestedAt), "never"), result,
		})
	}
	output.Table(w, rows...)
	for _, f := range list {
		if f.Reason != "" {
			fmt.Fprintf(w, "%s of %s cannot confirm fencing: %s\n", f.Method, f.Node, f.Reason)
		}
	}
}

func fenceSet(env *command.Env) *cobra.Command {
	var del []string
	var digest string
	stdin := false
	cmd := &cobra.Command{
		Use: "set TYPE METHOD [KEY=VALUE]…", Short: "Create or update a fence device (ipmi, redfish or ceph)",
		Long: "METHOD is the name of the fence device. The keys are described in docs/how-to/fencing.md.\n" +
			"The password is read from standard input and stored in priv/fence/METHOD. It cannot be read back.",
		Example: "  sauh ha fence set redfish n2-bmc node=n2 address=10.0.9.2 user=sauh fingerprint=AB:CD… " +
			"--password-stdin <secret\n" +
			"  sauh ha fence set ipmi n3-bmc timeout=20 --delete verify-gap",
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) < 2 {
			return command.UsageError(cmd, "%s needs %s",
				cmd.CommandPath(), strings.Join([]string{"TYPE", "METHOD"}[len(args):], " and "))
		}
		return nil
	}
	cmd.Flags().StringSliceVar(&del, "delete", nil, "comma-separated list of keys to reset to their defaults")
	cmd.Flags().StringVar(&digest, "digest", "", "reject the change if the file's current digest differs")
	cmd.Flags().BoolVar(&stdin, "password-stdin", false, "read the password from standard input")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if strings.ContainsAny(args[1], "/\\ ") {
			return command.UsageError(cmd,
				"invalid fence device name %q: use letters, digits, '-' and '_', such as n2-bmc", args[1])
		}
		e := api.Edit{Set: map[string]string{}, Delete: del, Digest: digest}
		for _, a := range args[2:] {
			key, value, ok := strings.Cut(a, "=")
			if !ok || key == "" {
				return command.UsageError(cmd, "invalid argument %q: expected KEY=VALUE", a)
			}
			if _, twice := e.Set[key]; twice {
				return command.UsageError(cmd, "%s is set twice", key)
			}
			e.Set[key] = value
		}
		if _, given := e.Set["password"]; given {
			return command.UsageError(cmd, "passwords are not accepted on the command line; use --password-stdin")
		}
		secret := ""
		if _, given := e.Set["password-file"]; given && stdin {
			return command.UsageError(cmd,
				"--password-stdin creates its own password file and cannot be combined with password-file")
		}
		if stdin {
			var err error
			if secret, err = env.ReadPassword("sauh ha fence set"); err != nil {
				return err
			}
		}
		if len(e.Set)+len(e.Delete) == 0 && !stdin {
			return command.UsageError(cmd, "nothing to change: specify KEY=VALUE, --delete or --password-stdin")
		}
		if err := c.SetFenceMethod(ctx, args[0], args[1], e, secret); err != nil {
			return err
		}
		env.Say("%s: %s configured; test it with 'sauh ha fence test %s'",
			args[0], args[1], cmp.Or(e.Set["node"], "NODE"))
		return nil
	})
	return cmd
}

func fenceRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove METHOD", Short: "Delete a fence device and, unless shared, its password",
		Example: "  sauh ha fence remove n2-bmc",
		Args:    command.Args("METHOD"),
		RunE:    env.CallWithName((*client.Client).RemoveFenceMethod, "%s removed"),
	}
}

func fenceFile(env *command.Env) *cobra.Command {
	from, digest := "", ""
	cmd := &cobra.Command{
		Use: "file", Short: "Show or replace ha/fence.cfg",
		Example: "  sauh ha fence file >fence.cfg\n  sauh ha fence file --from fence.cfg", Args: command.Args(),
	}
	cmd.Flags().StringVar(&from, "from", "", "replace ha/fence.cfg with this file (- for standard input)")
	cmd.Flags().StringVar(&digest, "digest", "", "reject the change if the file's current digest differs")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if from == "" {
			f, err := c.FenceFile(ctx)
			if err != nil {
				return err
			}
			return out.Print(f, func(w io.Writer) { _, _ = io.WriteString(w, f.Text) })
		}
		text, err := env.ReadText(from)
		if err != nil {
			return err
		}
		if !hasSection(text) {
			return fmt.Errorf("%s defines no fence device and would delete all existing ones; "+
				"use 'sauh ha fence remove METHOD' to delete a device", from)
		}
		if err := c.SetFenceFile(ctx, text, digest); err != nil {
			return err
		}
		env.Say("ha/fence.cfg updated")
		return nil
	})
	return cmd
}

// hasSection reports whether a file has more than comments and empty lines.
func hasSection(text string) bool {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			return true
		}
	}
	return false
}

// fenceTest returns `ha fence test` or its alias `ha fence-test`.
func fenceTest(env *command.Env, name string) *cobra.Command {
	powerOff := false
	cmd := &cobra.Command{
		Use: name + " NODE", Short: "Test a node's fence devices and record the result",
		Long: `Without --switch, the test does not affect the running node. It checks that each device responds,
that it is this node's BMC, and that the configured user is allowed to control the power.

With --switch, one device actually powers off the node, which must be in maintenance mode and have
no guests. Devices that have not yet passed a power-off test are used first. You must power the node
back on yourself.`,
		Example: "  sauh ha fence test n2\n  sauh ha fence test n2 --switch", Args: command.Args("NODE"),
	}
	cmd.Flags().BoolVar(&powerOff, "switch", false, "actually power off the node")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		list, err := c.FenceTest(ctx, args[0], powerOff)
		if err != nil {
			return err
		}
		if err := out.Print(list, func(w io.Writer) { printMethods(env, w, list) }); err != nil {
			return err
		}
		if powerOff && !out.Structured() &&
			slices.ContainsFunc(list, func(f api.HAFenceMethod) bool { return f.PoweredOff && f.TestError == "" }) {
			env.Say("%s is powered off; power it back on manually", args[0])
		}
		failed := 0
		for _, f := range list {
			if f.TestError != "" {
				failed++
			}
		}
		if failed > 0 {
			used := "it will not be used until it passes a test"
			if failed > 1 {
				used = "they will not be used until they pass a test"
			}
			return fmt.Errorf("%s of %s failed; %s", output.Plural(failed, "fence device"), args[0], used)
		}
		return nil
	})
	return cmd
}

// gradeLabel returns the word that tables show for a fence device's grade, which is its test status in the API.
func gradeLabel(grade string) string {
	return cmp.Or(map[string]string{"rehearsed": "tested", "untried": "untested", "worthless": "unusable"}[grade],
		grade)
}
