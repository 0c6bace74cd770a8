package notify

import (
	"context"
	"encoding/base64"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/notify"
)

// defaultBody is sent by a webhook that is created without a body.
const defaultBody = `{"title": {{ json title }}, "message": {{ json message }}, "severity": {{ json severity }}, ` +
	`"timestamp": {{ timestamp }}, "fields": {{ json fields }}}`

func flagHelp(key string, matcher bool) string {
	if key == "mode" && matcher {
		return "whether all rules (the default) or any rule must match"
	}
	return map[string]string{
		"url":            "URL of the webhook; a template",
		"method":         "HTTP method: post (the default), put or get",
		"header":         "HTTP header as 'NAME: VALUE', where VALUE is a template; repeatable",
		"body":           "request body; a template (default: a JSON object with the whole notification)",
		"secret":         "read the secrets with these names from standard input, one per line",
		"server":         "host name of the mail server, or URL of the Gotify server",
		"port":           "port of the mail server (default: 465, 587 or 25, by mode)",
		"mode":           "encryption: tls (the default), starttls or insecure",
		"username":       "user name for the mail server",
		"password":       "read the mail server's password from standard input",
		"token":          "read the Gotify application token from standard input",
		"from-address":   "sender address",
		"author":         "sender name (default: Sauh)",
		"mailto":         "comma-separated list of recipient addresses",
		"mailto-user":    "comma-separated list of users whose addresses are recipients",
		"target":         "comma-separated list of targets",
		"match-field":    "rule such as exact:type=fencing,failover or regex:hostname=^db; repeatable",
		"match-severity": "rule such as warning,error; repeatable",
		"match-calendar": "rule such as 'mon..fri 8-17'; repeatable",
		"invert-match":   "match the notifications that the rules do not select",
		"comment":        "description",
		"disable":        "disable it; --disable=false enables it again",
	}[key]
}

// flagName returns the flag of a setting. Secrets are not accepted on the command line.
func flagName(k notify.Key) string {
	if k.Secret {
		return k.Name + "-stdin"
	}
	return k.Name
}

// addFlags adds a flag for each setting of the section types, and returns those settings.
func addFlags(cmd *cobra.Command, types ...string) (keys []notify.Key) {
	f := cmd.Flags()
	for _, typ := range types {
		for _, k := range notify.Keys(typ) {
			name, help := flagName(k), flagHelp(k.Name, typ == notify.TypeMatcher)
			switch {
			case f.Lookup(name) != nil:
				continue
			case k.List && (k.Name == "header" || strings.HasPrefix(k.Name, "match-")): // these contain commas
				f.StringArray(name, nil, help)
			case k.List:
				f.StringSlice(name, nil, help)
			case k.Bool || k.Secret:
				f.Bool(name, false, help)
			default:
				f.String(name, "", help)
			}
			keys = append(keys, k)
		}
	}
	return keys
}

// settings returns the API parameters for the flags that were given.
func settings(env *command.Env, cmd *cobra.Command, keys []notify.Key, typ string) (url.Values, error) {
	v := url.Values{}
	for _, k := range keys {
		flag := cmd.Flags().Lookup(flagName(k))
		if !flag.Changed {
			continue
		}
		if !slices.ContainsFunc(notify.Keys(typ), func(own notify.Key) bool { return own.Name == k.Name }) {
			return nil, command.UsageError(cmd, "--%s does not apply to %s targets", flag.Name, typ)
		}
		values := []string{flag.Value.String()}
		if list, ok := flag.Value.(interface{ GetSlice() []string }); ok {
			values = list.GetSlice()
		}
		if len(values) == 0 {
			return nil, command.UsageError(cmd, "--%s needs a value", flag.Name)
		}
		for _, value := range values {
			if k.Secret && !k.List && value == "false" {
				continue
			}
			encoded, err := encode(env, cmd, k, value)
			if err != nil {
				return nil, err
			}
			v.Add(k.Name, encoded)
		}
	}
	return v, nil
}

func encode(env *command.Env, cmd *cobra.Command, k notify.Key, value string) (string, error) {
	switch {
	case k.Name == "secret":
		secret, err := env.ReadSecret("secret " + value)
		return notify.Pair{Name: value, Value: secret, HasValue: true}.String(), err
	case k.Secret:
		return env.ReadSecret(k.Name)
	case k.Name == "header":
		name, text, ok := strings.Cut(value, ":")
		if !ok {
			return "", command.UsageError(cmd, "--header must have the form 'NAME: VALUE'")
		}
		return notify.Pair{Name: strings.TrimSpace(name), Value: strings.TrimSpace(text), HasValue: true}.String(), nil
	case k.Name == "body":
		return base64.StdEncoding.EncodeToString([]byte(value)), nil
	case k.Name == "method":
		return strings.ToLower(value), nil
	case k.Bool:
		return map[string]string{"true": "1", "false": "0"}[value], nil
	}
	return value, nil
}

func addCommand(env *command.Env, typ, use, short, example string) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Example: example, Args: command.Args("NAME")}
	keys := addFlags(cmd, typ)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := settings(env, cmd, keys, typ)
		if err != nil {
			return err
		}
		if typ == notify.TypeWebhook {
			webhookDefaults(v)
		}
		for _, k := range keys {
			if (k.Required || k.Name == "target") && !v.Has(k.Name) {
				return command.UsageError(cmd, "--%s is required", flagName(k))
			}
		}
		v.Set("name", args[0])
		if err := c.AddNotificationEntry(ctx, typ, v); err != nil {
			return err
		}
		if typ == notify.TypeMatcher {
			env.Say("matcher %s added", args[0])
		} else {
			env.Say(
				"target %s added; route notifications to it with 'sauh notification matcher add NAME --target %[1]s'",
				args[0],
			)
		}
		return nil
	})
	return cmd
}

func webhookDefaults(v url.Values) {
	if !v.Has("method") {
		v.Set("method", "post")
	}
	if v.Has("body") || v.Get("method") == "get" {
		return
	}
	v.Set("body", base64.StdEncoding.EncodeToString([]byte(defaultBody)))
	isContentType := func(h string) bool { return strings.HasPrefix(strings.ToLower(h), "name=content-type,") }
	if !slices.ContainsFunc(v["header"], isContentType) {
		v.Add("header", notify.Pair{Name: "Content-Type", Value: "application/json", HasValue: true}.String())
	}
}

func setCommand(env *command.Env, noun, example string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a " + noun, Example: "  sauh notification " + noun + " set " + example,
		Long: "A flag that takes a list replaces the whole list.", Args: command.Args("NAME"),
	}
	types := []string{notify.TypeMatcher}
	if noun == "target" {
		types = []string{notify.TypeWebhook, notify.TypeSMTP, notify.TypeGotify}
		cmd.Long += " Only --secret-stdin keeps the other secrets."
	}
	keys := addFlags(cmd, types...)
	del := cmd.Flags().StringSlice("delete", nil, "comma-separated list of settings to reset to their defaults")
	digest := cmd.Flags().String("digest", "", "reject the change if the file's current digest differs")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		typ, err := typeOf(ctx, c, noun, args[0])
		if err != nil {
			return err
		}
		v, err := settings(env, cmd, keys, typ)
		if err != nil {
			return err
		}
		if len(v)+len(*del) == 0 {
			return command.UsageError(cmd, "nothing to change: specify a setting, such as --comment, or --delete")
		}
		if v.Has("secret") && !slices.Contains(*del, "secret") {
			if err := keepSecrets(ctx, c, args[0], v); err != nil {
				return err
			}
		}
		if v["delete"] = *del; *digest != "" {
			v.Set("digest", *digest)
		}
		if err := c.SetNotificationEntry(ctx, typ, args[0], v); err != nil {
			return err
		}
		env.Say("%s %s updated", noun, args[0])
		return nil
	})
	return cmd
}

// keepSecrets adds the names of the webhook's other secrets to v, because the API drops those that are not listed.
func keepSecrets(ctx context.Context, c *client.Client, name string, v url.Values) error {
	e, err := c.NotificationEntry(ctx, notify.TypeWebhook, name)
	for _, old := range e.Values("secret") {
		if !slices.ContainsFunc(v["secret"], func(s string) bool { return strings.HasPrefix(s, old+",") }) {
			v.Add("secret", old)
		}
	}
	return err
}
