package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/access"
)

func (m *Main) userTFA() *cobra.Command {
	return group("tfa", "Manage users' second factors: authenticator apps (TOTP) and recovery keys", "  sauh user tfa add joe@pve --comment phone\n  sauh user tfa recovery joe@pve",
		m.tfaList(), m.tfaAdd(), m.tfaRecovery(), m.tfaRemove(), m.tfaUnlock())
}

func (m *Main) tfaList() *cobra.Command {
	cmd := &cobra.Command{Use: "list [NAME@REALM]", Short: "List second factors", Example: "  sauh user tfa list\n  sauh user tfa list joe@pve", Args: takesOptional(0, "NAME@REALM")}
	out := m.outputFlag(cmd)
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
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
		return out.print(list, func(w io.Writer) {
			rows := [][]string{{"USER", "TYPE", "ID", "ADDED", "COMMENT"}}
			for _, u := range list {
				for _, f := range u.Entries {
					rows = append(rows, []string{u.User, f.Type, f.ID, m.clock(f.Created), f.Description})
				}
			}
			table(w, rows...)
		})
	})
	return cmd
}

// inPerson is a RunE whose client is somebody himself, with his password. What 'sauh login' keeps is a token, and with a token nobody may change how people log in.
// On a node it is root, who needs no password.
func (m *Main) inPerson(cmd *cobra.Command, run func(ctx context.Context, c *client.Client, args []string, password string) error) {
	f := loginFlags{}
	cmd.Flags().StringVar(&f.code, "code", "", "after 'sauh login': the code of your own authenticator app, if you have one, or recovery:KEY")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		l, there, err := m.loggedIn()
		if err != nil {
			return err
		}
		c := m.local()
		if there {
			f.user = l.user()
			if f.password, err = m.secret("password of " + f.user); err != nil {
				return err
			}
			o, err := m.ticket(cmd.Context(), client.Options{URL: l.URL, Fingerprint: l.Fingerprint}, f)
			if err != nil {
				return err
			}
			c = client.New(o)
		}
		defer c.Close()
		return run(cmd.Context(), c, args, f.password)
	}
}

func (m *Main) tfaAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME@REALM", Short: "Add an authenticator app, whose codes the user needs to log in from then on", Args: takes("NAME@REALM"),
		Long: "The address that is printed goes into the app: as a QR code ('qrencode -t ansiutf8 ADDRESS' draws it), or its secret is typed there. The code that the app\n" +
			"then shows is asked for, or read from standard input.",
		Example: "  sauh user tfa add joe@pve --comment phone",
	}
	comment := cmd.Flags().String("comment", "", "a note, such as which device it is")
	m.inPerson(cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if _, err := c.Factors(ctx, args[0]); err != nil { // nobody shall set up an app for a name that was mistyped
			return err
		}
		secret := make([]byte, 20) // as long as SHA-1's results, as RFC 4226 wants it
		_, _ = rand.Read(secret)   // never fails
		uri := access.TOTP{Secret: secret, Digits: 6, Period: 30, Algorithm: "SHA1"}.URI("Sauh", args[0])
		m.say("%s", uri)
		code, err := m.secret("code that the app shows now")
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
		m.say("%s logs in with a code of this app from now on; 'sauh user tfa recovery %s' makes keys for the day on which it is lost", args[0], args[0])
		return nil
	})
	return cmd
}

func (m *Main) tfaRecovery() *cobra.Command {
	cmd := &cobra.Command{
		Use: "recovery NAME@REALM", Short: "Make recovery keys and print them, the only time that anybody sees them; older ones end", Args: takes("NAME@REALM"),
		Long:    "Each key works once, in place of a code: 'sauh login --code recovery:KEY'. Who has keys needs a second factor to log in, with an app or without.",
		Example: "  sauh user tfa recovery joe@pve",
	}
	out := m.outputFlag(cmd)
	m.inPerson(cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		keys, err := c.AddRecovery(ctx, args[0], password)
		if err != nil {
			return err
		}
		return out.print(keys, func(io.Writer) { m.say("%s", strings.Join(keys, "\n")) })
	})
	return cmd
}

func (m *Main) tfaRemove() *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove NAME@REALM ID", Short: "Delete an authenticator app, or with the ID recovery all recovery keys", Args: takes("NAME@REALM", "ID"),
		Example: "  sauh user tfa remove joe@pve recovery",
	}
	m.inPerson(cmd, func(ctx context.Context, c *client.Client, args []string, password string) error {
		if err := c.RemoveFactor(ctx, args[0], args[1], password); err != nil {
			return err
		}
		m.say("second factor %s of %s removed", args[1], args[0])
		return nil
	})
	return cmd
}

func (m *Main) tfaUnlock() *cobra.Command {
	return &cobra.Command{
		Use: "unlock NAME@REALM", Short: "Let a user's codes be tried again after too many wrong ones", Example: "  sauh user tfa unlock joe@pve", Args: takes("NAME@REALM"),
		RunE: m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
			was, err := c.UnlockFactors(ctx, args[0])
			if err != nil {
				return err
			}
			if !was {
				m.say("%s was not locked: nothing is changed", args[0])
				return nil
			}
			m.say("%s can log in with codes again", args[0])
			return nil
		}),
	}
}

// factorNames are the ids of the second factors of the user named first.
func factorNames(ctx context.Context, c *client.Client, args []string, _ string) ([]string, error) {
	if len(args) == 0 {
		return nil, nil
	}
	list, err := c.Factors(ctx, args[0])
	var out []string
	for _, f := range list {
		out = append(out, explained(f.ID, f.Description))
	}
	return out, err
}
