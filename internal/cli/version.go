package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

func versionCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "version", Short: "Show the version, commit and Go version", Example: "  sauh version --output json",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		v := env.Version
		return out.Print(map[string]string{"version": v.Version, "commit": v.Commit, "go": v.Go}, func(w io.Writer) {
			fmt.Fprintf(w, "sauh %s\ncommit %s\n%s\n", v.Version, v.Commit, v.Go)
		})
	}
	return cmd
}
