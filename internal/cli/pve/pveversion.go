package pve

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/command"
)

// pveversionCommand returns `pveversion`, which works offline. It reports api.PVEVersion, the Proxmox VE version that
// Sauh is compatible with, as the second slash-separated field, where scripts expect it.
func pveversionCommand(env *command.Env) *cobra.Command {
	cmd := newCommand(env, pveCommand{
		short: "Show the Proxmox VE version that Sauh is compatible with, and Sauh's own", example: "--verbose",
	}, "pveversion", "pveversion")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		line, err := optionSet{{name: "verbose", kind: kindSwitch}, {name: "help", kind: kindSwitch}}.parse(args, nil)
		verbose := line.options.Get("verbose") == "1"
		line.options.Del("verbose")
		if line.options.Has("help") {
			return cmd.Help()
		}
		if err != nil || len(line.options)+len(line.words)+len(line.rest) > 0 {
			return command.UsageError(cmd, "%s takes only --verbose, not %q",
				cmd.CommandPath(), strings.Join(args, " "))
		}
		var system unix.Utsname
		if err := unix.Uname(&system); err != nil {
			return fmt.Errorf("get the kernel's version: %w", err)
		}
		kernel, own := unix.ByteSliceToString(system.Release[:]), env.Version.Version
		if verbose {
			env.Say("sauh: %s (running kernel: %s)", own, kernel)
			env.Say("pve-manager: %s (running version: %[1]s/sauh-%s)", api.PVEVersion, own)
			return nil
		}
		env.Say("pve-manager/%s/sauh-%s (running kernel: %s)", api.PVEVersion, own, kernel)
		return nil
	}
	return cmd
}
