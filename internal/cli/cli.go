// Package cli assembles the command line from the command packages below it, and adds what applies to the whole tree:
// help, completion, manual pages, --watch and error reporting.
//
// Results go to standard output. An error is one sentence on standard error and exit status 1, without the usage
// text. Start reading at [Program].
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/access"
	"sauh.dev/sauh/internal/cli/backup"
	"sauh.dev/sauh/internal/cli/ceph"
	"sauh.dev/sauh/internal/cli/cluster"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/daemon"
	"sauh.dev/sauh/internal/cli/disk"
	"sauh.dev/sauh/internal/cli/guestnet"
	"sauh.dev/sauh/internal/cli/ha"
	"sauh.dev/sauh/internal/cli/lab"
	"sauh.dev/sauh/internal/cli/network"
	"sauh.dev/sauh/internal/cli/notify"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/pve"
	"sauh.dev/sauh/internal/cli/setup"
	"sauh.dev/sauh/internal/cli/storage"
	"sauh.dev/sauh/internal/cli/vm"
)

// Program is the sauh command line.
type Program struct {
	// Name is the name that the program was invoked as. Under the name of a Proxmox VE tool it takes that tool's
	// arguments.
	Name    string
	Env     command.Env
	Daemons daemon.Daemons
	// Examine runs the checks of `sauh doctor` on this machine while no agent (the per-node daemon) runs. It may be
	// nil.
	Examine cluster.Examiner
	// EnterLabSystem re-executes the process in the Debian system that has the programs of the lab (the test cluster on
	// one host). It is nil where the process must not be replaced, as in tests.
	EnterLabSystem lab.EnterSystem
}

// Run runs one command line (without the program name) and returns the exit status: 0, 1 after an error, 130 after
// Ctrl-C, or the [command.ExitStatus] of the command. When ctx is done, a running migration is canceled and every other
// wait ends.
func (p *Program) Run(ctx context.Context, args []string) int {
	env := &p.Env
	env.Stdout = output.Colored(env.Stdout, env.Getenv)
	env.Dispatch = p.dispatch
	root := p.root()
	args, ambiguous := pve.Expand(root, pve.CalledAs(p.Name, args))
	root.SetArgs(args)
	root.SetIn(env.Stdin) // for the agent's child processes, which exit on EOF and not on a signal
	env.Stdin = command.CancelableReader(ctx, env.Stdin)
	root.SetOut(env.Stdout)
	root.SetErr(env.Stderr)
	var unknownTopicErr error
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		// cobra would show a group's help for any unknown subcommand.
		if topic := cmd.Flags().Args(); cmd.HasSubCommands() && len(topic) > 0 && topic[0] != "help" {
			unknownTopicErr = unknownCommandError(cmd, topic[0])
			return
		}
		help(cmd, args)
	})
	err := ambiguous
	if err == nil {
		err = cmp.Or(root.ExecuteContext(ctx), unknownTopicErr)
	}
	var status command.ExitStatus
	switch {
	case err == nil:
		return 0
	case errors.As(err, &status):
		return int(status)
	}
	fmt.Fprintln(env.Stderr, "sauh: "+output.Escape(errorMessage(err)))
	if ctx.Err() != nil {
		return interrupted
	}
	return 1
}

// dispatch runs a command line on a new command tree, whose flags have their default values.
func (p *Program) dispatch(ctx context.Context, args ...string) error {
	root := p.root()
	root.SetArgs(args)
	root.SetIn(p.Env.Stdin)
	root.SetOut(p.Env.Stdout)
	root.SetErr(p.Env.Stderr)
	return root.ExecuteContext(ctx)
}

// interrupted is the exit status after Ctrl-C, by shell convention: 128 + SIGINT.
const interrupted = 130

// errorMessage formats an error as one line, and replaces cryptic messages of cobra and the API.
func errorMessage(err error) string {
	if errors.Is(err, context.Canceled) {
		return "interrupted"
	}
	text := strings.Join(strings.Fields(err.Error()), " ")
	if flags, ok := strings.CutPrefix(text, "required flag(s) "); ok {
		return "missing required flags: --" + strings.NewReplacer(`", "`, ", --", `"`,
			"").Replace(strings.TrimSuffix(flags, " not set"))
	}
	text = shortName.ReplaceAllString(text, "name '$1' is too short: it must have at least two characters")
	text = badName.ReplaceAllString(text,
		"invalid name '$1': it must start with a letter and contain only letters, digits, - and _")
	const regexMismatch = ": value does not match the regex pattern"
	return strings.NewReplacer(
		"invalid token value!", "your login has ended; run 'sauh logout', and log in again",
		"size"+regexMismatch, "size: expected a number with an uppercase M or G, such as 20G; resize also accepts an "+
			"increment such as +4G, but cannot shrink a disk",
		"remove-vanished"+regexMismatch,
		"remove-vanished: use none, or any of acl, entry and properties, as in 'acl;entry'",
		"tokenid"+regexMismatch, "tokenid: a token name must have at least two characters, start with a letter and "+
			"contain only letters, digits, '.', '-' and '_'",
	).Replace(text)
}

// These match the API's errors about names, whose Proxmox VE wording does not state the rule.
var (
	shortName = regexp.MustCompile(
		`(?:invalid format - )?(?:invalid configuration ID|storage ID) '(.)'(?: contains illegal characters)?`,
	)
	badName = regexp.MustCompile(`(?:invalid format - )?invalid configuration ID '([^']*)'`)
)

func (p *Program) root() *cobra.Command {
	env := &p.Env
	root := command.Group("sauh", "Sauh: a private cloud for three or more Linux hosts",
		"  sauh init\n  sauh cluster create demo\n  sauh vm create 100 --memory 512 --virtio0 nas:1 --start")
	addGroup(root, "guests", "Guests:", vm.Commands(env))
	addGroup(root, "cluster", "Cluster:", slices.Concat(setup.Commands(env), cluster.Commands(env, p.Examine),
		network.Commands(env),
		guestnet.Commands(env), notify.Commands(env)))
	addGroup(root, "storage", "Storage:", slices.Concat(storage.Commands(env), disk.Commands(env), ceph.Commands(env),
		backup.Commands(env)))
	addGroup(root, "ha", "High availability:", ha.Commands(env))
	addGroup(root, "access", "Access control:", access.Commands(env))
	addGroup(root, "pve", "Proxmox VE-compatible commands:", pve.Commands(env))
	addGroup(root, "lab", "Lab and testing:", lab.Commands(env, p.EnterLabSystem))
	addGroup(root, "daemons", "Daemons:", daemon.Commands(p.Daemons))
	addGroup(root, "help", "Help and shell integration:",
		[]*cobra.Command{versionCommand(env), completionCommand(env), manCommand(env)})
	root.SetHelpCommand(helpCommand())
	root.SetHelpCommandGroupID("help")
	addWatch(env, root)
	addCompletions(env, root, "")
	addVerbAliases(root)
	rejectUnknownCommands(root)
	root.Long = root.Short + ".\n\nExit status:\n" + exitStatuses
	root.Version = env.Version.Version
	root.SetVersionTemplate("sauh {{.Version}}\n")
	root.SilenceErrors, root.SilenceUsage = true, true
	root.CompletionOptions.DisableDefaultCmd = true // replaced by completionCommand
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return command.UsageError(cmd, "%s", flagProblem(cmd, err))
	})
	return root
}

// addGroup adds top-level commands under one heading of `sauh --help`.
func addGroup(root *cobra.Command, id, title string, commands []*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: id, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = id
		root.AddCommand(cmd)
	}
}
