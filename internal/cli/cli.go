// Package cli is the command line: one file per noun, each command a thin wrapper of one or two
// methods of internal/api/client that prints tables, JSON or YAML. Commands known from Proxmox VE are a table of its API's methods, see [pveCommand].
//
// It knows no agent and no guard: main passes those in. Invariants: what a command was asked for goes to
// standard output; an error is one sentence on standard error and exit status 1; usage is never dumped on an
// error. Start reading with [Main].
package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// GuardOptions are the flags of `sauh guard`.
type GuardOptions struct {
	Socket     string
	Watchdog   string // device, or "none"
	CgroupRoot string
}

// Main is the program: what it prints to, and what it cannot know itself.
type Main struct {
	// Name is what the program was called as: by a name of Proxmox VE's programs it takes their arguments.
	Name    string
	Version model.Version
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Getenv  func(string) string
	Now     func() time.Time
	// Socket is where the agent of this machine listens unless SAUH_SOCKET says otherwise; "" is client.DefaultSocket.
	Socket string
	// Agent and Guard are the two daemons; they return when ctx is done.
	Agent func(ctx context.Context, configPath string) error
	Guard func(ctx context.Context, o GuardOptions) error
	// Examine looks at this machine while no agent does; nil if this program cannot.
	Examine func(ctx context.Context) doctor.Node
	// Hold keeps the guard's watchdog open beside it; socket is the guard's.
	Hold func(socket string) error
}

// Run carries out one command line (without the program's name) and returns the exit status: 0, 1 after an error, 130 after Ctrl-C, that of
// a program that ran inside a guest, and what `sauh doctor` found.
// When ctx is done a running migration is cancelled and every other wait ends.
func (m *Main) Run(ctx context.Context, args []string) int {
	m.Stdout = m.coloured(m.Stdout)
	root := m.root()
	root.SetArgs(calledAs(m.Name, args))
	root.SetIn(m.Stdin) // for the agent's children, which end with their input and not with a signal
	m.Stdin = endsWith(ctx, m.Stdin)
	root.SetOut(m.Stdout)
	root.SetErr(m.Stderr)
	var noTopic error
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		// cobra shows a group's help for whatever follows its name.
		if topic := cmd.Flags().Args(); cmd.HasSubCommands() && len(topic) > 0 && topic[0] != "help" {
			noTopic = noCommand(cmd, topic[0])
			return
		}
		help(cmd, args)
	})
	err := cmp.Or(root.ExecuteContext(ctx), noTopic)
	var program exitStatus
	switch {
	case err == nil:
		return 0
	case errors.As(err, &program):
		return int(program)
	}
	fmt.Fprintln(m.Stderr, "sauh: "+plain(sentence(err)))
	if ctx.Err() != nil {
		return interrupted
	}
	return 1
}

// interrupted is the exit status after Ctrl-C, as a shell gives it: 128 and the number of SIGINT.
const interrupted = 130

// sentence makes sure that an error is one line.
func sentence(err error) string {
	if errors.Is(err, context.Canceled) {
		return "interrupted"
	}
	text := strings.Join(strings.Fields(err.Error()), " ")
	if flags, ok := strings.CutPrefix(text, "required flag(s) "); ok {
		return "missing: " + strings.ReplaceAll(strings.TrimSuffix(flags, " not set"), `"`, "--")
	}
	text = shortName.ReplaceAllString(text, "the name '$1' is too short: it needs at least two characters")
	text = badName.ReplaceAllString(text, "the name '$1' is not possible: a letter comes first, then letters, digits, - and _")
	const said = ": value does not match the regex pattern"
	return strings.NewReplacer(
		"size"+said, "size: write a number with M or G, such as 20G; resize also takes +4G for so much more, and no disk gets smaller",
		"tokenid"+said, "tokenid: the name of a token has two characters or more: a letter, then letters, digits, '.', '-' and '_'",
	).Replace(text)
}

// What the API says of names in Proxmox VE's words, from which nobody learns the rule.
var (
	shortName = regexp.MustCompile(`(?:invalid format - )?(?:invalid configuration ID|storage ID) '(.)'(?: contains illegal characters)?`)
	badName   = regexp.MustCompile(`(?:invalid format - )?invalid configuration ID '([^']*)'`)
)

func (m *Main) root() *cobra.Command {
	root := group("sauh", "Sauh: a private cloud of three or more Linux machines",
		"  sauh cluster create demo\n  sauh vm create 100 --memory 512 --virtio0 nas:1 --start",
		m.versionCommand(), m.agentCommand(), m.guardCommand(), m.clusterCommand(), m.pvecmCommand(), m.vmCommand(), m.haCommand(), m.haManagerCommand(),
		m.storageCommand(), m.replicationCommand(), m.cephCommand(), m.taskCommand(), m.eventCommand(), m.nodeCommand(), m.configCommand(),
		m.userCommand(), m.realmCommand(), m.groupCommand(), m.tokenCommand(), m.aclCommand(), m.roleCommand(), m.poolCommand(), m.apiCommand())
	root.AddCommand(extraCommands(m)...)
	root.AddCommand(m.simCommand(), m.completionCommand(), m.compatCommand(), m.manCommand(), m.loginCommand(), m.logoutCommand())
	for _, program := range []*cobra.Command{m.qmCommand(), m.pvesmCommand(), m.pvesrCommand(), m.pveumCommand(), m.pvecephCommand(), m.pveshCommand()} {
		program.Hidden = true // 'sauh compat' names them
		root.AddCommand(program)
	}
	m.addWatch(root)
	m.completes(root, "")
	sameVerbs(root)
	refuseUnknown(root)
	root.Long = root.Short + ".\n\nExit status:\n" + exitStatuses
	root.SetHelpCommand(helpCommand())
	root.Version = m.Version.Version
	root.SetVersionTemplate("sauh {{.Version}}\n")
	root.SilenceErrors, root.SilenceUsage = true, true
	root.CompletionOptions.DisableDefaultCmd = true // completionCommand is ours
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return usageError(cmd, "%s", flagProblem(cmd, err)) })
	return root
}

// flagProblem says what a flag takes; pflag's own words are those of Go's parsers.
func flagProblem(cmd *cobra.Command, err error) string {
	if name, unknown := strings.CutPrefix(err.Error(), "unknown flag: --"); unknown {
		return noFlag(cmd, name)
	}
	var value, flag string
	if _, other := fmt.Sscanf(err.Error(), "invalid argument %q for %q flag:", &value, &flag); other != nil {
		return err.Error()
	}
	_, name, _ := strings.Cut(flag, "--") // "--nodes", or "-o, --output"
	f := cmd.Flags().Lookup(name)
	if f == nil {
		return err.Error()
	}
	takes := map[string]string{
		"int": "a whole number", "int64": "a whole number", "uint64": "a whole number that is not negative", "uint16": "a port, from 1 to 65535",
		"duration": "a time such as 90s, 10m or 2h", "bool": "true or false",
	}[f.Value.Type()]
	if takes == "" {
		return err.Error()
	}
	return fmt.Sprintf("--%s takes %s, not %q", name, takes, value)
}

// group is a command that only has others below it.
func group(use, short, example string, sub ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Example: example}
	cmd.AddCommand(sub...)
	return cmd
}

// sameVerbs lets every noun be made, deleted and listed by the words that others have for it. Where a noun has two of them they mean different things.
func sameVerbs(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		sameVerbs(sub)
	}
	if !cmd.HasParent() || cmd.Name() == "cluster" { // to add something to a cluster is not to make one
		return
	}
	for _, verbs := range [][]string{{"create", "add"}, {"remove", "delete", "destroy"}, {"list", "ls"}} {
		var have []*cobra.Command
		for _, sub := range cmd.Commands() {
			if slices.Contains(verbs, sub.Name()) {
				have = append(have, sub)
			}
		}
		if len(have) == 1 {
			have[0].Aliases = append(have[0].Aliases, slices.DeleteFunc(verbs, func(v string) bool { return v == have[0].Name() })...)
		}
	}
}

// refuseUnknown makes every group below cmd refuse a command that it does not have; cobra alone would print its help and be content.
func refuseUnknown(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		refuseUnknown(sub)
	}
	if !cmd.HasSubCommands() || cmd.Runnable() {
		return
	}
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0 && args[0] == "help": // 'qm help start'
			return explain(cmd, args[1:])
		case len(args) > 0:
			return noCommand(cmd, args[0])
		}
		return cmd.Help()
	}
}

func noCommand(group *cobra.Command, name string) error {
	meant := further(group, name)
	if meant == nil {
		meant = similar(group, name)
	}
	for i, m := range meant {
		meant[i] = "'" + group.CommandPath() + " " + m + "'"
	}
	return usageError(group, "there is no command '%s %s'%s", group.CommandPath(), name, perhaps(meant))
}

// further are the commands of that very name one noun further: 'vm disk resize' for 'vm resize'.
func further(group *cobra.Command, name string) (meant []string) {
	for _, sub := range group.Commands() {
		for _, cmd := range sub.Commands() {
			if cmd.Name() == name && !sub.Hidden && !cmd.Hidden {
				meant = append(meant, sub.Name()+" "+name)
			}
		}
	}
	return meant
}

// similar are the commands of a group whose name a person may have meant. In a short word one letter may be wrong, in a longer one two.
func similar(group *cobra.Command, name string) []string {
	group.SuggestionsMinimumDistance = min((len(name)-1)/2, 2)
	return group.SuggestionsFor(name)
}

// perhaps ends a sentence about a name that does not exist. Too many are no help.
func perhaps(meant []string) string {
	if len(meant) == 0 || len(meant) > 3 {
		return ""
	}
	return ", perhaps you mean " + strings.Join(meant, " or ")
}

// noFlag is about a flag that a command does not have.
func noFlag(cmd *cobra.Command, name string) string {
	var flags []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			flags = append(flags, f.Name)
		}
	})
	return "unknown flag: --" + name + perhaps(meantOf(flags, name, "--"))
}

// meantOf are those of the names that a person may have meant, each with a prefix.
func meantOf(names []string, name, prefix string) []string {
	group := &cobra.Command{} // cobra compares the names of commands alone
	for _, n := range names {
		group.AddCommand(&cobra.Command{Use: n, Run: func(*cobra.Command, []string) {}})
	}
	meant := similar(group, name)
	for i, m := range meant {
		meant[i] = prefix + m
	}
	return meant
}

// helpCommand is `sauh help`; cobra's own is content with what is no command.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [COMMAND]", Short: "Explain a command", Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error { return explain(cmd.Root(), args) },
	}
}

// explain prints the help of a command below group.
func explain(group *cobra.Command, args []string) error {
	about, rest, err := group.Find(args)
	if err != nil || len(rest) > 0 {
		return noCommand(about, append(rest, args...)[0])
	}
	about.InitDefaultHelpFlag()
	return about.Help()
}

func usageError(cmd *cobra.Command, format string, args ...any) error {
	return fmt.Errorf("%s; see '%s --help'", fmt.Sprintf(format, args...), cmd.CommandPath())
}

// takes demands exactly the arguments named.
func takes(names ...string) cobra.PositionalArgs {
	return takesOptional(len(names), names...)
}

// takesTo is takes for a command whose node is a flag, which many write as the last argument.
func takesTo(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 && !cmd.Flags().Changed("to") {
			return usageError(cmd, "%s takes the node as a flag: --to %s", cmd.CommandPath(), args[1])
		}
		return takes(what)(cmd, args)
	}
}

// takesOptional demands the first n of the arguments named; the rest may be left out.
func takesOptional(n int, names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < n:
			return usageError(cmd, "%s needs %s", cmd.CommandPath(), strings.Join(names[len(args):n], " and "))
		case slices.Contains(args, ""):
			return usageError(cmd, "%s needs %s, not an empty word", cmd.CommandPath(), strings.Join(names, " and "))
		case len(args) > len(names):
			return usageError(cmd, "%s does not take the argument %q", cmd.CommandPath(), args[len(names)])
		}
		return nil
	}
}

// local speaks to the agent of this machine.
func (m *Main) local() *client.Client {
	return client.New(client.Options{Socket: cmp.Or(m.Getenv("SAUH_SOCKET"), m.Socket)})
}

// client speaks to the agent of this machine, or where there is none that this user may speak to, to the one that he has logged in to.
func (m *Main) client() (*client.Client, error) {
	l, there, err := m.loggedIn()
	if err != nil || !there {
		return m.local(), err
	}
	return l.client(), nil
}

// loggedIn is the login with which commands reach a cluster, if they do not go to the agent of this machine.
func (m *Main) loggedIn() (l login, there bool, err error) {
	socket := cmp.Or(m.Socket, client.DefaultSocket)
	if m.Getenv("SAUH_SOCKET") != "" || unix.Access(socket, unix.W_OK) == nil {
		return l, false, nil
	}
	// An agent that is down leaves its directory. What root then says on a node is not meant for another cluster.
	if _, err := os.Stat(filepath.Dir(socket)); err == nil && os.Geteuid() == 0 {
		return l, false, nil
	}
	l, err = m.readLogin()
	if errors.Is(err, fs.ErrNotExist) {
		return l, false, nil
	}
	return l, err == nil, err
}

// withClient is a RunE that has a client and closes it.
func (m *Main) withClient(run func(ctx context.Context, c *client.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := m.client()
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd.Context(), c, args)
	}
}

// output is the flag --output of a command that prints.
type output struct {
	m      *Main
	format string
}

func (m *Main) outputFlag(cmd *cobra.Command) *output {
	o := &output{m: m, format: "table"}
	cmd.Flags().StringVarP(&o.format, "output", "o", o.format, "how to print: table, json or yaml")
	check := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := checkOutput(cmd, o.format); err != nil {
			return err
		}
		if check != nil {
			return check(cmd, args)
		}
		return nil
	}
	return o
}

func checkOutput(cmd *cobra.Command, format string) error {
	if !slices.Contains([]string{"table", "json", "yaml"}, format) {
		return usageError(cmd, "--output is table, json or yaml, not %q", format)
	}
	return nil
}

// data says that a program reads the output, and not a person.
func (o *output) data() bool { return o.format != "table" }

// print writes v as JSON or YAML, or lets table write it for a person.
func (o *output) print(v any, table func(w io.Writer)) error {
	if !o.data() {
		table(o.m.Stdout)
		return nil
	}
	return writeData(o.m.Stdout, o.format, v)
}

// writeData writes v as "json" or "yaml".
func writeData(w io.Writer, format string, v any) error {
	if format == "yaml" {
		return writeYAML(w, v)
	}
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// oneLine shows the ends of lines in s, so that none can be taken for a row or a key of its own.
func oneLine(s string) string {
	return plain(strings.NewReplacer("\r", `\r`, "\n", `\n`, "\t", " ").Replace(s))
}

// plain shows the control characters in s but the ends of lines and tabs. Names, comments and logs come from others, and a terminal does what such
// characters say.
func plain(s string) string {
	control := func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }
	if !strings.ContainsFunc(s, control) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		if control(r) {
			fmt.Fprintf(&b, `\x%02x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

func (m *Main) say(format string, args ...any) {
	fmt.Fprintln(m.Stdout, plain(fmt.Sprintf(format, args...)))
}

// clock prints Unix seconds in the zone of the person who reads.
func (m *Main) clock(unix int64) string {
	if unix == 0 {
		return ""
	}
	return time.Unix(unix, 0).In(m.Now().Location()).Format("2006-01-02 15:04:05")
}

// seconds prints a length of time: "1h2m3s".
func seconds(n int64) string {
	if n == 0 {
		return ""
	}
	return (time.Duration(n) * time.Second).String()
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// number prints n, and nothing for 0.
func number[T int | int64 | uint64](n T) string {
	if n == 0 {
		return ""
	}
	return strconv.FormatInt(int64(n), 10)
}
