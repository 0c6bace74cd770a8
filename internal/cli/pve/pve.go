// Package pve implements the Proxmox VE-compatible commands, such as `qm` and `pvesh`, and `sauh compat`.
// Most of them are rows in a table that maps a command line to an API method. Start reading at [Commands].
package pve

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/schema"
)

// Commands returns the top-level Proxmox VE-compatible commands.
func Commands(env *command.Env) []*cobra.Command {
	hidden := []*cobra.Command{
		qmCommand(env), pctCommand(env), pvesmCommand(env), pvesrCommand(env), pveumCommand(env), pvecephCommand(env),
		pveshCommand(env), qmrestoreCommand(env), vzdumpCommand(env), pveversionCommand(env), pveamCommand(env),
		pvenodeCommand(env),
	}
	hidden = append(hidden, smallPrograms(env)...)
	for _, program := range hidden {
		program.Hidden = true // 'sauh compat' lists them
	}
	return append(hidden, compatCommand(env), pvecmCommand(env), haManagerCommand(env))
}

// pveCommand describes a Proxmox VE command: an API method whose parameters are options or positional arguments. The
// command accepts and rejects the same values as the API.
type pveCommand struct {
	name    string // "disk resize"
	aliases string // one-word aliases, separated by spaces
	// args are the positional parameters: "VMID DISK [STORAGE]".
	args string
	// call is the method: "PUT /nodes/{node}/qemu/{vmid}/resize". Parameters after a ? are always sent.
	call    string
	short   string
	example string // its arguments
	// options are the options that the command has in Proxmox VE apart from the parameters of call, with a question
	// mark after each boolean: "format target-disk dryrun?". They may be abbreviated, and written in any letter case.
	options string
	// localOptions lists the options that the command handles itself and does not send to the API.
	localOptions []string
	// renamed maps options to their names in the API.
	renamed map[string]string
	// columns prints the response as a table, and enables the format options.
	columns []string
	// show prints the response in a custom format.
	show func(r *pveRun, data json.RawMessage) error
	// do implements a command that is more than one API call. call then only defines the options.
	do func(r *pveRun) error
	// aliasOf is the native command that takes the same arguments.
	aliasOf string
	// unsupported explains why the command is unsupported, and what to do instead.
	unsupported string
}

// pveRun is one run of a pveCommand.
type pveRun struct {
	ctx          context.Context
	env          *command.Env
	c            *client.Client
	cmd          *cobra.Command
	params       url.Values
	localOptions url.Values // options that the API does not see
	rest         []string   // the remaining arguments, if the last name in args ends in "..."
	method       func() *schema.Method
}

// Programs returns the names of the Proxmox VE tools that sauh can be invoked as.
func Programs() []string {
	return []string{
		"qm", "pct", "pvesm", "pvecm", "ha-manager", "pvesr", "pveum", "pveceph", "pvesh", "qmrestore", "vzdump",
		"pveversion", "pveam", "pvenode", "pvereport", "pvesubscription", "pve-firewall",
	}
}

// CalledAs prepends the program name to args if it is one of [Programs].
func CalledAs(name string, args []string) []string {
	if !slices.Contains(Programs(), name) {
		return args
	}
	if len(args) > 0 && (args[0] == cobra.ShellCompRequestCmd || args[0] == cobra.ShellCompNoDescRequestCmd) {
		return slices.Insert(slices.Clone(args), 1, name)
	}
	return append([]string{name}, args...)
}

// pveProgram returns a Proxmox VE tool with its subcommands.
func pveProgram(env *command.Env, name, short, example string, list []pveCommand) *cobra.Command {
	program := command.Group(name, short, "  sauh "+name+" "+example)
	addPVE(env, program, list)
	return program
}

func addPVE(env *command.Env, program *cobra.Command, list []pveCommand) {
	for _, p := range list {
		at := program
		words := strings.Fields(p.name)
		for _, word := range words[:len(words)-1] {
			at = subgroup(at, word)
		}
		at.AddCommand(newCommand(env, p, program.Name()+" "+p.name, words[len(words)-1]))
		for aliasName := range strings.FieldsSeq(p.aliases) {
			alias := newCommand(env, p, program.Name()+" "+aliasName, aliasName)
			alias.Hidden = true
			program.AddCommand(alias)
		}
	}
}

// subgroup finds or creates a command group.
func subgroup(cmd *cobra.Command, name string) *cobra.Command {
	for _, sub := range cmd.Commands() {
		if sub.Name() == name {
			return sub
		}
	}
	sub := command.Group(name, "Commands for "+name, "")
	cmd.AddCommand(sub)
	return sub
}

func newCommand(env *command.Env, p pveCommand, path, name string) *cobra.Command {
	cmd := &cobra.Command{
		Use: strings.TrimSpace(name + " " + p.args), Short: p.short,
		Example:            strings.TrimRight("  sauh "+path+" "+p.example, " "),
		DisableFlagParsing: true, // an option may be any parameter
	}
	switch {
	case p.unsupported != "":
		cmd.Short, cmd.Hidden = p.unsupported, true
	case p.aliasOf != "":
		cmd.Long = fmt.Sprintf("%s.\n\nThis is an alias for 'sauh %s' and accepts the same flags.", p.short, p.aliasOf)
	case p.call != "":
		method, _, _ := strings.Cut(p.call, "?")
		cmd.Long = fmt.Sprintf("%s.\n\nPass the parameters of this Proxmox VE API call as --NAME VALUE:\n  %s",
			p.short, method)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 && slices.Contains([]string{"--help", "-h", "-help", "-?"}, args[0]) ||
			len(args) > 1 && args[len(args)-1] == "--help" && !slices.ContainsFunc(args[:len(args)-1], isDashed) {
			return cmd.Help()
		}
		if p.unsupported != "" {
			return errors.New(p.unsupported)
		}
		return runPVE(env, cmd, p, args)
	}
	return cmd
}

func isDashed(arg string) bool { return strings.HasPrefix(arg, "-") }

func runPVE(env *command.Env, cmd *cobra.Command, p pveCommand, args []string) error {
	r := &pveRun{ctx: cmd.Context(), env: env, cmd: cmd, localOptions: url.Values{}, method: p.method(args)}
	if p.aliasOf != "" {
		return r.runNative(p, args)
	}
	if err := r.read(p, args); err != nil {
		return err
	}
	var format *pveFormat
	var err error
	if p.columns != nil {
		if format, err = r.format(); err != nil {
			return err
		}
	}
	if r.c, err = env.Client(); err != nil {
		return err
	}
	defer r.c.Close()
	done, err := r.offerStdin(p)
	if err != nil {
		return err
	}
	defer done()
	if p.do != nil {
		return r.explainRejection(p.do(r))
	}
	data, err := r.call(p.call)
	if err != nil {
		return r.explainRejection(err)
	}
	if p.columns != nil {
		rows, err := pveRows(data)
		if err != nil {
			return err
		}
		return format.print(env, rows, p.columns)
	}
	if p.show != nil {
		return p.show(r, data)
	}
	return r.explainRejection(r.wait(data))
}

// format extracts the output options from the parameters.
func (r *pveRun) format() (*pveFormat, error) {
	p := &pveFormat{format: "text", noborder: "0", noheader: "0", quiet: "0"}
	for name, value := range map[string]*string{
		"output-format": &p.format, "noborder": &p.noborder, "noheader": &p.noheader, "quiet": &p.quiet,
	} {
		if r.params.Has(name) {
			*value = r.params.Get(name)
			r.params.Del(name)
		}
	}
	// Values are always printed as the API returns them, so --human-readable 1 is left in the parameters, to be
	// rejected. The exceptions are pveum and ha-manager, which print no value that Proxmox VE would convert.
	path := r.cmd.CommandPath()
	if pveBool(r.params.Get("human-readable")) == "0" || strings.Contains(path, " pveum ") ||
		strings.Contains(path, " ha-manager ") {
		r.params.Del("human-readable")
	}
	return p, p.check(r.cmd)
}

// parse reads a command line. Its errors refer to the command's help.
func (r *pveRun) parse(set optionSet, p pveCommand, args []string) (commandLine, error) {
	line, err := set.parse(args, p.renamed)
	var last missingValueError
	switch {
	case errors.As(err, &last) && !last.known && (r.method() != nil || p.options != "" || p.aliasOf != ""):
		return line, r.unknown(last.name)
	case err != nil:
		return line, command.UsageError(r.cmd, "%s", err)
	}
	return line, nil
}

// readIndirect fills in the values that are not on the command line: passwords and the contents of files.
func (r *pveRun) readIndirect(prompts []string) error {
	for _, name := range prompts {
		password, err := r.env.ReadNewPassword()
		if err != nil {
			return err
		}
		r.params.Set(name, password)
	}
	if name := "ssh-public-keys"; r.params.Has(name) {
		keys, err := command.ReadPublicKeys("--"+name, r.params.Get(name))
		r.params.Set(name, keys)
		return err
	}
	if r.params.Has("sshkeys") {
		keys, err := command.ReadSSHKeys(r.params.Get("sshkeys"))
		r.params.Set("sshkeys", keys)
		return err
	}
	return nil
}

// runNative runs the native command that p is an alias for, with its options in their full spelling.
func (r *pveRun) runNative(p pveCommand, args []string) error {
	native := strings.Fields(p.aliasOf)
	target, _, err := r.cmd.Root().Find(native)
	if err != nil {
		return err
	}
	line, err := r.parse(append(optionSet{}.withFlags(target), p.optionsOf(nil)...), p, args)
	if err != nil {
		return err
	}
	line = line.withMinArgs(len(strings.Fields(p.args)))
	native = append(native, line.words...)
	for _, name := range slices.Sorted(maps.Keys(line.options)) {
		flag := target.Flags().Lookup(name)
		if flag == nil {
			return r.unknown(name)
		}
		for _, value := range line.options[name] {
			native = append(native, "--"+name+"="+cmp.Or(value, flag.NoOptDefVal))
		}
	}
	return r.env.Dispatch(r.ctx, slices.Concat(native, []string{"--"}, line.rest)...)
}

// read parses a command line into parameters.
func (r *pveRun) read(p pveCommand, args []string) error {
	line, err := r.parse(p.optionsOf(r.method()), p, args)
	if err != nil {
		return err
	}
	r.params = line.options
	words := slices.Concat(line.words, line.rest)
	for _, name := range p.localOptions {
		if values, ok := r.params[name]; ok {
			delete(r.params, name)
			r.localOptions[name] = values
		}
	}
	names := strings.Fields(p.args)
	if last := len(names) - 1; last >= 0 && strings.HasSuffix(names[last], "...") {
		if names = names[:last]; len(words) > last {
			words, r.rest = words[:last], words[last:]
		}
	}
	for i, name := range names {
		optional := strings.HasPrefix(name, "[")
		name = strings.Trim(name, "[].")
		switch {
		case i < len(words):
			// an empty filename is allowed, and selects any name
			if name = strings.ToLower(name); words[i] != "" || name != "filename" {
				r.params.Set(name, words[i])
			}
		case !optional && !r.params.Has(strings.ToLower(name)):
			return command.UsageError(r.cmd, "%s needs %s", r.cmd.CommandPath(), name)
		}
	}
	if len(words) > len(names) {
		return command.UsageError(r.cmd, "%s does not take the argument %q", r.cmd.CommandPath(), words[len(names)])
	}
	if p.args == pveshPath {
		return nil
	}
	return r.readIndirect(line.prompts)
}

// method returns a function that looks up the command's method in the schema, or returns nil.
func (p pveCommand) method(args []string) func() *schema.Method {
	return sync.OnceValue(func() *schema.Method {
		if p.call == "" {
			return nil
		}
		verb, path, _ := strings.Cut(p.call, " ")
		path, _, _ = strings.Cut(path, "?")
		if path == pveshPath && len(args) > 0 {
			path = args[max(slices.IndexFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "/") }), 0)]
			if !isDashed(args[0]) {
				path = args[0]
			}
		}
		return schema.Load().Find(verb, command.PathSegments(path))
	})
}

// call calls an API method. Parameters that appear in its path are substituted there, and not sent separately.
func (r *pveRun) call(pattern string) (json.RawMessage, error) {
	method, path, _ := strings.Cut(pattern, " ")
	path, always, _ := strings.Cut(path, "?")
	params := url.Values{}
	maps.Copy(params, r.params)
	if fixed, err := url.ParseQuery(always); err == nil {
		maps.Copy(params, fixed)
	}
	for _, found := range regexp.MustCompile(`\{([a-z]+)\}`).FindAllStringSubmatch(path, -1) {
		name := found[1]
		value := params.Get(name)
		switch {
		case name == "node":
			var err error
			if value, err = r.node(path); err != nil {
				return nil, err
			}
		case value == "":
			return nil, command.UsageError(r.cmd, "%s needs --%s", r.cmd.CommandPath(), name)
		default:
			params.Del(name)
		}
		path = strings.Replace(path, found[0], url.PathEscape(value), 1)
	}
	return r.c.Call(r.ctx, method, path, params)
}

// node returns the node on which to call a method. Proxmox VE's tools only know their own node; these commands find the
// guest's.
func (r *pveRun) node(path string) (string, error) {
	if !strings.Contains(path, "{vmid}") {
		return client.LocalNode, nil
	}
	if !r.params.Has("vmid") {
		return "", command.UsageError(r.cmd, "%s needs --vmid", r.cmd.CommandPath())
	}
	g, err := r.guest()
	return g.Node, err
}

func (r *pveRun) guest() (model.Guest, error) {
	id, err := model.ParseVMID(r.params.Get("vmid"))
	if err != nil {
		return model.Guest{}, err
	}
	g, err := r.c.For(r.kind()).Guest(r.ctx, id)
	if err == nil && g.Kind() != r.kind() {
		err = command.WrongKind(r.cmd, g, "qm", "pct")
	}
	return g, err
}

// wait follows the task in a response, if there is one.
func (r *pveRun) wait(data json.RawMessage) error {
	var upid string
	if json.Unmarshal(data, &upid) != nil || !strings.HasPrefix(upid, "UPID:") {
		return nil
	}
	return r.env.WaitTask(r.ctx, r.c, upid, strings.TrimPrefix(r.cmd.CommandPath(), "sauh "), nil)
}

// explainRejection rewrites an API error in terms of the options as they were typed.
func (r *pveRun) explainRejection(err error) error {
	unknown := command.RejectedParams(err, command.ReasonUndefined, command.ReasonUnsupported)
	if len(unknown) == 0 {
		return err
	}
	return r.unknown(unknown...)
}

func (r *pveRun) unknown(names ...string) error {
	suggestions := command.SimilarParams(r.method(), names[0], "--")
	return command.UsageError(r.cmd, "%s does not support --%s in Sauh%s",
		r.cmd.CommandPath(), strings.Join(names, " and --"), command.Suggest(suggestions))
}

// pveRows decodes a list, or one object as a list of keys and values. Numbers keep their original form.
func pveRows(data json.RawMessage) ([]map[string]any, error) {
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	rows := []map[string]any{}
	return rows, dec.Decode(&rows)
}

// text formats an API value for display.
func text(v any) string {
	if v == nil {
		return ""
	}
	return fmt.Sprint(v)
}
