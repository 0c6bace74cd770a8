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
	return command.Group("tfa", "Manage users' second factors: authenticator apps (TOTP) and recovery keys", "  sauh user tfa add joe@pve --comment phone\n  sauh user tfa recovery joe@pve",
		tfaList(env), tfaAdd(env), tfaRecovery(env), tfaRemove(env), tfaUnlock(env))
}

func tfaList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list [NAME@REALM]", Short: "List second factors", Example: "  sauh user tfa list\n  sauh user tfa list joe@pve", Args: command.OptionalArgs(0, "NAME@REALM")}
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
					rows = append(rows, []string{u.User, f.Type, f.ID, env.FormatTime(f.Created), f.Description})
				}
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// inPerson is a RunE whose client is somebody himself, with his password. What 'sauh login' keeps is a token, and with a token nobody may change how people log in.
// On a node it is root, who needs no password.
func inPerson(env *command.Env, cmd *cobra.Command, run func(ctx context.Context, c *client.Client, args []string, password string) error) {
	f := loginFlags{}
	cmd.Flags().StringVar(&f.code, "code", "", "after 'sauh login': the code of your own authenticator app, if you have one, or recovery:KEY")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		l, there, err := env.RemoteLogin()
		if err != nil {
			return err
		}
		c := env.LocalClient()
		if there {
			f.user = l.User()
			if f.password, err = env.ReadSecret("password of " + f.user); err != nil {
				return err
			}
			o, err := ticket(cmd.Context(), env, client.Options{URL: l.URL, Fingerprint: l.Fingerprint}, f)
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
		Use: "add NAME@REALM", Short: "Add an authenticator app, whose codes the user needs to log in from then on", Args: command.Args("NAME@REALM"),
		Long: "The address that is printed goes into the app: as a QR code ('qrencode -t ansiutf8 ADDRESS' draws it), or its secret is typed there. The code that the app\n" +
			"then shows is asked for, or read from standard input.",
		Example: "  sauh user tfa add joe@pve --comment phone",
	}
	comment := cmd.Flags().String("comment", "", "a note, such as which device it is")
	inPerson(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if _, err := c.Factors(ctx, args[0]); err != nil { // nobody shall set up an app for a name that was mistyped
			return err
		}
		secret := make([]byte, 20) // as long as SHA-1's results, as RFC 4226 wants it
		_, _ = rand.Read(secret)   // never fails
		uri := access.TOTP{Secret: secret, Digits: 6, Period: 30, Algorithm: "SHA1"}.URI("Sauh", args[0])
		env.Say("%s", uri)
		code, err := env.ReadSecret("code that the app shows now")
		if err != nil {
			return err
		}
		err = c.AddTOTP(ctx, args[0], *comment, uri, strings.ReplaceAll(code, " ", ""), password)
		var refused *client.Error
		if errors.As(err, &refused) && refused.Errors["value"] != "" {
			return errors.New("that is not the code that the app shows now, so nothing is changed: delete the entry in the app, see that its clock is right, and begin again")
		}
		if err != nil {
			return err
		}
		env.Say("%s logs in with a code of this app from now on; 'sauh user tfa recovery %s' makes keys for the day on which it is lost", args[0], args[0])
		return nil
	})
	return cmd
}

func tfaRecovery(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "recovery NAME@REALM", Short: "Make recovery keys and print them, the only time that anybody sees them; older ones end", Args: command.Args("NAME@REALM"),
		Long:    "Each key works once, in place of a code: 'sauh login --code recovery:KEY'. Who has keys needs a second factor to log in, with an app or without.",
		Example: "  sauh user tfa recovery joe@pve",
	}
	out := env.OutputFlag(cmd)
	inPerson(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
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
		Use: "remove NAME@REALM ID", Short: "Delete an authenticator app, or with the ID recovery all recovery keys", Args: command.Args("NAME@REALM", "ID"),
		Example: "  sauh user tfa remove joe@pve recovery",
	}
	inPerson(env, cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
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
		Use: "unlock NAME@REALM", Short: "Let a user's codes be tried again after too many wrong ones", Example: "  sauh user tfa unlock joe@pve", Args: command.Args("NAME@REALM"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			was, err := c.UnlockFactors(ctx, args[0])
			if err != nil {
				return err
			}
			if !was {
				env.Say("%s was not locked: nothing is changed", args[0])
				return nil
			}
			env.Say("%s can log in with codes again", args[0])
			return nil
		}),
	}
}
