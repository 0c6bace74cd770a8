package access

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/access"
)

func userTFA(env *command.Env) *cobra.Command {
	return command.Group("tfa", "Manage two-factor authentication (TOTP and recovery keys)",
		"  sauh user tfa add joe@pve --comment phone\n  sauh user tfa recovery joe@pve",
		tfaList(env), tfaAdd(env), tfaRecovery(env), tfaRemove(env), tfaUnlock(env),
		tfaToggleCommand(env, "disable", "Stop asking for the codes of an authenticator app, but keep it"),
		tfaToggleCommand(env, "enable", "Ask for the codes of a disabled authenticator app again"))
}

func tfaList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list [NAME@REALM]", Short: "List second factors",
		Example: "  sauh user tfa list\n  sauh user tfa list joe@pve", Args: command.OptionalArgs(0, "NAME@REALM"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		var list []client.UserFactors
		var err error
		if len(args) == 0 {
			list, err = c.AllFactors(ctx)
		} else {
			one := client.UserFactors{User: args[0]}
			one.Entries, err = c.Factors(ctx, args[0])
			list = append(list, one)
		}
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"USER", "TYPE", "ID", "ADDED", "COMMENT"}}
			for _, u := range list {
				for _, f := range u.Entries {
					kind := f.Type
					if f.Enable == 0 {
						kind += " (disabled)"
					}
					rows = append(rows, []string{u.User, kind, f.ID, env.FormatTime(f.Created), f.Description})
				}
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// withPasswordLogin sets a RunE whose client authenticates with the user's password. 'sauh login' saves a token, and
// tokens may not change authentication settings. On a node the user is root, who needs no password.
func withPasswordLogin(
	env *command.Env, cmd *cobra.Command, run func(
		ctx context.Context, c *client.Client, args []string, password string,
	) error,
) {
	f := loginFlags{}
	cmd.Flags().StringVar(&f.code, "code", "",
		"after 'sauh login': your own second factor, if you have one (TOTP code or recovery:KEY)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		l, remote, err := env.RemoteLogin()
		if err != nil {
			return err
		}
		c := env.LocalClient()
		if remote {
			f.user = l.User()
			if f.password, err = env.ReadSecret("password for " + f.user); err != nil {
				return err
			}
			o, err := passwordLogin(cmd.Context(), env, client.Options{URL: l.URL, Fingerprint: l.Fingerprint}, f)
			if err != nil {
				return err
			}
			c = client.New(o)
		}
		defer c.Close()
		return run(cmd.Context(), c, args, f.password)
	}
}

func tfaAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME@REALM", Short: "Add a TOTP authenticator app as a required second factor",
		Args: command.Args("NAME@REALM"),
		Long: "The command prints a URI. Scan it into the app as a QR code ('qrencode -t ansiutf8 URI' displays\n" +
			"one), or enter its secret manually. The code that the app then shows is prompted for or read from\n" +
			"standard input.",
		Example: "  sauh user tfa add joe@pve --comment phone",
	}
	comment := cmd.Flags().String("comment", "", "comment, such as the device name")
	withPasswordLogin(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if _, err := c.Factors(ctx, args[0]); err != nil { // detect a mistyped name before the user sets up the app
			return err
		}
		secret := make([]byte, 20) // the size of a SHA-1 hash, as RFC 4226 recommends
		_, _ = rand.Read(secret)   // never fails
		uri := access.TOTP{Secret: secret, Digits: 6, Period: 30, Algorithm: "SHA1"}.URI("Sauh", args[0])
		env.Say("%s", uri)
		code, err := env.ReadSecret("current TOTP code")
		if err != nil {
			return err
		}
		err = c.AddTOTP(ctx, args[0], *comment, uri, strings.ReplaceAll(code, " ", ""), password)
		if refused, ok := errors.AsType[*client.Error](err); ok && refused.Errors["value"] != "" {
			return errors.New("incorrect TOTP code, nothing was changed; delete the entry in the app, " +
				"check the device's clock and try again")
		}
		if err != nil {
			return err
		}
		env.Say("%s now needs a code from this app to log in; run 'sauh user tfa recovery %s' to create recovery "+
			"keys in case the device is lost", args[0], args[0])
		return nil
	})
	return cmd
}

func tfaRecovery(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "recovery NAME@REALM", Short: "Generate new recovery keys (shown only once) and revoke the old ones",
		Args: command.Args("NAME@REALM"),
		Long: "Each key can be used once instead of a TOTP code: 'sauh login --code recovery:KEY'. A user who has\n" +
			"recovery keys needs a second factor to log in, even without an authenticator app.",
		Example: "  sauh user tfa recovery joe@pve",
	}
	out := env.OutputFlag(cmd)
	withPasswordLogin(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		keys, err := c.AddRecovery(ctx, args[0], password)
		if err != nil {
			return err
		}
		return out.Print(keys, func(io.Writer) { env.Say("%s", strings.Join(keys, "\n")) })
	})
	return cmd
}

func tfaRemove(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove NAME@REALM ID", Short: "Delete an authenticator app, or all recovery keys (ID \"recovery\")",
		Args:    command.Args("NAME@REALM", "ID"),
		Example: "  sauh user tfa remove joe@pve recovery",
	}
	withPasswordLogin(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if err := c.RemoveFactor(ctx, args[0], args[1], password); err != nil {
			return err
		}
		env.Say("second factor %s of %s removed", args[1], args[0])
		return nil
	})
	return cmd
}

func tfaUnlock(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "unlock NAME@REALM", Short: "Unlock a user's second factors after too many failed attempts",
		Example: "  sauh user tfa unlock joe@pve", Args: command.Args("NAME@REALM"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			wasLocked, err := c.UnlockFactors(ctx, args[0])
			if err != nil {
				return err
			}
			if !wasLocked {
				env.Say("%s was not locked; nothing was changed", args[0])
				return nil
			}
			env.Say("second factors of %s unlocked", args[0])
			return nil
		}),
	}
}

// tfaToggleCommand returns the command "enable" or "disable".
func tfaToggleCommand(env *command.Env, verb, short string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " NAME@REALM ID", Short: short, Args: command.Args("NAME@REALM", "ID"),
		Example: "  sauh user tfa list joe@pve\n  sauh user tfa " + verb + " joe@pve ID",
	}
	withPasswordLogin(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if err := c.EnableFactor(ctx, args[0], args[1], verb == "enable", password); err != nil {
			return err
		}
		env.Say("authenticator app %s of %s %sd", args[1], args[0], verb)
		return nil
	})
	return cmd
}
