package command

import (
	"errors"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/output"
)

// ConfirmFlag adds --yes. The returned function asks its question if standard input is a terminal and that flag is not
// set, and returns an error unless the user agrees. Otherwise it does not call question, and returns nil.
func (env *Env) ConfirmFlag(cmd *cobra.Command) func(question func() string) error {
	assumeYes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return func(question func() string) error {
		if _, tty := output.Terminal(env.Stdin); !tty || *assumeYes {
			return nil
		}
		yes, err := env.Confirm(question())
		if err == nil && !yes {
			err = errors.New("nothing was changed")
		}
		return err
	}
}
