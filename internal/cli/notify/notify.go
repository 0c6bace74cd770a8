// Package notify implements `sauh notification`: targets, matchers and the state of deliveries. Start reading at
// [Commands].
package notify

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
)

// Commands returns the top-level commands for notifications.
func Commands(env *command.Env) []*cobra.Command {
	const webhook = "  sauh notification target add webhook chat --url https://chat.example.com/hook"
	const matcher = "  sauh notification matcher add everything --target chat"
	add := command.Group("add", "Create a notification target", webhook,
		addCommand(env, notify.TypeWebhook, "webhook NAME", "Create a target that sends an HTTP request", webhook),
		addCommand(env, notify.TypeSMTP, "smtp NAME", "Create a target that sends email through a mail server",
			"  sauh notification target add smtp mail --server smtp.example.com --from-address sauh@example.com "+
				"--mailto ops@example.com"),
		addCommand(env, notify.TypeSendmail, "sendmail NAME", "Create a target that hands email to the node's sendmail",
			"  sauh notification target add sendmail admins --mailto ops@example.com"),
		addCommand(env, notify.TypeGotify, "gotify NAME", "Create a target that sends to a Gotify server",
			"  sauh notification target add gotify phone --server https://gotify.example.com --token-stdin <token"),
	)
	return []*cobra.Command{command.Group("notification", "Send notifications about failures", webhook+"\n"+matcher,
		statusCommand(env),
		command.Group("target", "Manage the destinations of notifications", webhook,
			targetList(env), add, configCommand(env, "target"), setCommand(env, "target", "chat --disable"),
			removeCommand(env, "target"), testCommand(env)),
		command.Group("matcher", "Manage the rules that route notifications to targets", matcher,
			matcherList(env), addCommand(env, notify.TypeMatcher, "add NAME", "Create a matcher", matcher),
			configCommand(env, "matcher"), setCommand(env, "matcher", "everything --match-severity error"),
			removeCommand(env, "matcher")),
	)}
}

func statusCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the state of deliveries to each target", Example: "  sauh notification status",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		st, err := c.NotificationStatus(ctx)
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) { printStatus(env, w, st) })
	})
	return cmd
}

func printStatus(env *command.Env, w io.Writer, st api.NotificationStatus) {
	rows, notes := [][]string{{"TARGET", "TYPE", "STATE", "LAST DELIVERY", "QUEUED", "DROPPED"}}, st.Problems
	for _, t := range st.Targets {
		rows = append(rows, []string{
			t.Name, t.Type, t.State, env.FormatTime(t.LastSuccess), output.Number(t.Queued), output.Number(t.Dropped),
		})
		if t.Error != "" {
			notes = append(notes,
				fmt.Sprintf("%s has been failing since %s: %s", t.Name, env.FormatTime(t.FailingSince), t.Error))
		}
	}
	inUse := func(t api.NotificationTarget) bool { return t.State == api.TargetOK || t.State == api.TargetFailing }
	if len(notes) == 0 && !slices.ContainsFunc(st.Targets, inUse) {
		notes = append(notes,
			"nothing is sent, because no matcher has an enabled target; see 'sauh notification --help'")
	}
	output.Fields(w, "Sender", st.Sender)
	if len(st.Targets) > 0 {
		output.Table(w, rows...)
	}
	for _, note := range notes {
		fmt.Fprintln(w, output.OneLine(note))
	}
}

func text(e client.NotificationEntry, key string) string { return strings.Join(e.Values(key), ",") }

func enabled(e client.NotificationEntry) string { return output.YesNo(text(e, "disable") != "1") }

func targetList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List targets", Example: "  sauh notification target list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.NotificationTargets(ctx)
		if err != nil {
			return err
		}
		rows := [][]string{{"TARGET", "TYPE", "ENABLED", "COMMENT"}}
		for _, e := range list {
			rows = append(rows, []string{text(e, "name"), text(e, "type"), enabled(e), text(e, "comment")})
		}
		return out.Print(list, func(w io.Writer) { output.Table(w, rows...) })
	})
	return cmd
}

func matcherList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List matchers", Example: "  sauh notification matcher list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.NotificationEntries(ctx, notify.TypeMatcher)
		if err != nil {
			return err
		}
		rows := [][]string{{"MATCHER", "ENABLED", "TARGETS", "MATCHES", "COMMENT"}}
		for _, e := range list {
			rows = append(rows, []string{text(e, "name"), enabled(e), text(e, "target"), rules(e), text(e, "comment")})
		}
		return out.Print(list, func(w io.Writer) { output.Table(w, rows...) })
	})
	return cmd
}

func rules(e client.NotificationEntry) string {
	all := slices.Concat(e.Values("match-field"), e.Values("match-severity"), e.Values("match-calendar"))
	joint := " and "
	if text(e, "mode") == "any" {
		joint = " or "
	}
	switch {
	case len(all) == 0:
		return "everything"
	case text(e, "invert-match") == "1":
		return "not (" + strings.Join(all, joint) + ")"
	}
	return strings.Join(all, joint)
}

// typeOf returns the section type of the named target or matcher.
func typeOf(ctx context.Context, c *client.Client, noun, name string) (string, error) {
	if noun == "matcher" {
		return notify.TypeMatcher, nil
	}
	list, err := c.NotificationTargets(ctx)
	if err != nil {
		return "", err
	}
	for _, e := range list {
		if text(e, "name") == name {
			return text(e, "type"), nil
		}
	}
	return "", model.Errorf(model.ErrNotFound,
		"notification target '%s' does not exist; see 'sauh notification target list'", name)
}

func configCommand(env *command.Env, noun string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config NAME", Short: "Show the settings of a " + noun,
		Example: "  sauh notification " + noun + " config ops",
		Args:    command.Args("NAME"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		typ, err := typeOf(ctx, c, noun, args[0])
		if err != nil {
			return err
		}
		e, err := c.NotificationEntry(ctx, typ, args[0])
		if err != nil {
			return err
		}
		pairs := []string{"type", typ}
		for _, k := range notify.Keys(typ) {
			for _, v := range e.Values(k.Name) {
				pairs = append(pairs, k.Name, flagValue(k.Name, v))
			}
		}
		return out.Print(e, func(w io.Writer) { output.Fields(w, append(pairs, "digest", text(e, "digest"))...) })
	})
	return cmd
}

// flagValue converts a value from the API to the form that its flag takes.
func flagValue(key, value string) string {
	if body, err := base64.StdEncoding.DecodeString(value); key == "body" && err == nil {
		return string(body)
	}
	switch p, err := notify.ParsePair(key, value); {
	case err == nil && key == "header":
		return p.Name + ": " + p.Value
	case err == nil && key == "secret":
		return p.Name
	}
	return value
}

func removeCommand(env *command.Env, noun string) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Short: "Delete a " + noun, Example: "  sauh notification " + noun + " remove ops",
		Args: command.Args("NAME"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			typ, err := typeOf(ctx, c, noun, args[0])
			if err == nil {
				err = c.RemoveNotificationEntry(ctx, typ, args[0])
			}
			if err == nil {
				env.Say("%s %s removed", noun, args[0])
			}
			return err
		}),
	}
}

func testCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "test NAME", Short: "Send a test notification to a target",
		Example: "  sauh notification target test chat",
		Args:    command.Args("NAME"),
		RunE:    env.CallWithName((*client.Client).TestNotificationTarget, "test notification sent to %s"),
	}
}
