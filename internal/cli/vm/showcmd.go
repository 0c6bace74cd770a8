package vm

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func vmShowCmd(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "showcmd VMID", Short: "Show the QEMU command line of a guest", Args: command.Args("VMID"),
		Long: "The command line is generated from the current configuration, without pending changes. It is for\n" +
			"troubleshooting; do not run it, because that bypasses the cluster's locks. A real start adds the\n" +
			"sandbox and passes files as descriptors. A template's disks are shown as read-only, or left out.",
		Example: "  sauh vm showcmd 100 --pretty",
	}
	pretty := cmd.Flags().Bool("pretty", false, "print each option on its own line")
	snapshot := cmd.Flags().String("snapshot", "", "use the configuration of this snapshot")
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		argv, err := c.CommandLine(ctx, node, id, *snapshot)
		if err != nil {
			return err
		}
		return out.Print(argv, func(w io.Writer) { fmt.Fprintln(w, shellLine(argv, *pretty)) })
	})
	return cmd
}

var plainWord = regexp.MustCompile(`^[\w./:=,+@%-]+$`)

// shellLine joins arguments, quoted as for a shell.
func shellLine(argv []string, pretty bool) string {
	var line strings.Builder
	for i, arg := range argv {
		switch {
		case i == 0:
		case pretty && strings.HasPrefix(arg, "-"):
			line.WriteString(" \\\n  ")
		default:
			line.WriteByte(' ')
		}
		if !plainWord.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(output.Escape(arg), "'", `'\''`) + "'"
		}
		line.WriteString(arg)
	}
	return line.String()
}
