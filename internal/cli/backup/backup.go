// Package backup implements `sauh backup`: creating, listing, restoring and verifying backups, and backup jobs. Start
// reading at [Commands].
package backup

import (
	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// Commands returns the top-level commands of this package.
func Commands(env *command.Env) []*cobra.Command {
	const example = "  sauh backup create 100 --storage backups\n  sauh backup list 100"
	return []*cobra.Command{command.Group("backup", "Back up and restore guests", example,
		createCommand(env),
		restoreCommand(env), filesCommand(env), verifyCommand(env),
		listBackups(env), showBackup(env), setBackup(env), removeBackup(env), pruneBackups(env),
		jobCommand(env), uncoveredCommand(env), extractCommand(env),
	)}
}
