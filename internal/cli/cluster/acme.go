package cluster

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/acmeconf"
)

func acmeCommand(env *command.Env) *cobra.Command {
	account, plugin := acmeAccountAdd(env), acmePluginEdit(env, "add")
	return command.Group("acme", "Manage accounts and plugins for trusted certificates",
		account.Example+"\n  sauh cluster certificate order",
		command.Group("account", "Manage accounts at certificate authorities", account.Example,
			account, acmeAccountList(env), acmeAccountRemove(env)),
		command.Group("plugin", "Manage the plugins that answer DNS challenges", plugin.Example,
			plugin, acmePluginEdit(env, "set"), acmePluginList(env), acmePluginRemove(env)))
}

// followTask calls start, prints the log of the task that it returns, and prints the message done if the task succeeds.
func followTask(
	ctx context.Context, env *command.Env, c *client.Client, what, done string, start func() (string, error),
) error {
	upid, err := start()
	if err == nil {
		err = env.PrintTask(ctx, c, upid, what, command.Messages())
	}
	if err == nil {
		env.Say("%s", done)
	}
	return err
}

func acmeAccountAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add [NAME]", Short: "Register an account at a certificate authority",
		Args:    command.OptionalArgs(0, "NAME"),
		Example: "  sauh acme account add --contact admin@example.com --accept-tos",
	}
	f := cmd.Flags()
	contact := f.String("contact", "", "email addresses, separated by commas")
	directory := f.String("directory", api.LetsEncrypt,
		"URL of the ACME directory, or 'staging' for Let's Encrypt's test service")
	accept := f.Bool("accept-tos", false, "accept the terms of service")
	keyID := f.String("eab-kid", "", "key ID for external account binding; its key is read from standard input")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if *contact == "" {
			return command.UsageError(cmd, "%s needs --contact", cmd.CommandPath())
		}
		if *directory == "staging" {
			*directory = api.LetsEncryptStaging
		}
		terms, err := c.ACMETerms(ctx, *directory)
		if err != nil {
			return err
		}
		if terms != "" && !*accept {
			return fmt.Errorf("read the terms of service at %s, and add --accept-tos", output.OneLine(terms))
		}
		name := append(args, acmeconf.DefaultAccount)[0]
		v := url.Values{"name": {name}, "contact": {*contact}, "directory": {*directory}, "tos_url": {terms}}
		if *keyID != "" {
			key, err := env.ReadSecret("HMAC key")
			if err != nil {
				return err
			}
			v["eab-kid"], v["eab-hmac-key"] = []string{*keyID}, []string{key}
		}
		return followTask(ctx, env, c, "registration", "ACME account "+name+" added", func() (string, error) {
			return c.RegisterACMEAccount(ctx, v)
		})
	})
	return cmd
}

func acmeAccountList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List ACME accounts", Example: "  sauh acme account list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		type account struct {
			api.ACMEAccountName
			api.ACMEAccount
		}
		names, err := c.ACMEAccounts(ctx)
		list, rows := []account{}, [][]string{{"NAME", "CONTACT", "DIRECTORY"}}
		for i := 0; i < len(names) && err == nil; i++ {
			a := account{ACMEAccountName: names[i]}
			a.ACMEAccount, err = c.ACMEAccount(ctx, a.Name)
			contact := strings.ReplaceAll(strings.Join(a.Account.Contact, ","), "mailto:", "")
			list, rows = append(list, a), append(rows, []string{a.Name, contact, a.Directory})
		}
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) { output.Table(w, rows...) })
	})
	return cmd
}

func acmeAccountRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Short: "Deactivate and delete an ACME account; its certificates are no longer renewed",
		Example: "  sauh acme account remove default", Args: command.Args("NAME"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return followTask(ctx, env, c, "deactivation", "ACME account "+args[0]+" removed", func() (string, error) {
				return c.DeactivateACMEAccount(ctx, args[0])
			})
		}),
	}
}

func providerList() string {
	var list strings.Builder
	for _, p := range acmeconf.Providers() {
		fmt.Fprintf(&list, "\n  %-14s %s", p.ID, p.Name)
	}
	return list.String()
}

// acmePluginEdit returns the command add or set.
func acmePluginEdit(env *command.Env, verb string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " ID", Short: map[string]string{"add": "Add a DNS plugin", "set": "Update a DNS plugin"}[verb],
		Long: `The data has lines of the form NAME=VALUE, and cannot be read back.

nsupdate sends RFC 2136 updates. It needs NSUPDATE_SERVER and NSUPDATE_TSIG=ALGORITHM:NAME:SECRET.
hook runs the program in HOOK with the arguments present or cleanup, the record's name and its value.
The other lines are its environment.

The other APIs are DNS providers, with the settings of Proxmox VE's plugins:` + providerList(),
		Example: "  sauh acme plugin " + verb + " dns --api nsupdate --data dns.txt", Args: command.Args("ID"),
	}
	f := cmd.Flags()
	f.String("api", "", "nsupdate, hook, or a provider such as cf")
	f.String("validation-delay", "", "seconds to wait for the name servers (default: 30)")
	data := f.String("data", "", "file with the plugin's settings, or - for standard input")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v := url.Values{}
		for _, name := range []string{"api", "validation-delay"} {
			if f.Changed(name) {
				v.Set(name, f.Lookup(name).Value.String())
			}
		}
		if *data != "" {
			text, err := env.ReadText(*data)
			if err != nil {
				return err
			}
			v.Set("data", base64.StdEncoding.EncodeToString([]byte(text)))
		}
		edit, done := c.SetACMEPlugin, "updated"
		if verb == "add" {
			edit, done = c.AddACMEPlugin, "added"
		}
		if len(v) == 0 || verb == "add" && (!v.Has("api") || !v.Has("data")) {
			return command.UsageError(cmd, "%s needs --api and --data", cmd.CommandPath())
		}
		if err := edit(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("ACME plugin %s %s", args[0], done)
		return nil
	})
	return cmd
}

func acmePluginList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List ACME plugins", Example: "  sauh acme plugin list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.ACMEPlugins(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"ID", "TYPE", "API", "NODES", "ENABLED"}}
			for _, p := range list {
				rows = append(rows, []string{
					p.Plugin, p.Type, cmp.Or(p.API, "-"), cmp.Or(p.Nodes, "all"), output.YesNo(p.Disable == 0),
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func acmePluginRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove ID", Short: "Delete a DNS plugin", Example: "  sauh acme plugin remove dns",
		Args: command.Args("ID"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveACMEPlugin(ctx, args[0]); err != nil {
				return err
			}
			env.Say("ACME plugin %s removed", args[0])
			return nil
		}),
	}
}
