package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// apiPort is where nodes listen for everybody.
const apiPort = "8006"

// loginFlags are those of `sauh login`.
type loginFlags struct {
	user, realm, fingerprint, code string
	password                       string // asked for if it is not known yet
	lasts                          time.Duration
	port                           uint16
}

func loginCommand(env *command.Env) *cobra.Command {
	var f loginFlags
	cmd := &cobra.Command{
		Use: "login https://NODE:8006", Short: "Have this user's commands go to a cluster over the network", Args: command.Args("https://NODE:8006"),
		Long: "The password is asked for, or read from standard input, and exchanged for a token that is kept in ~/.config/sauh/login.json, which you alone can read.\n" +
			"On a node root's commands go to its own agent, logged in or not. The node's certificate is trusted by its fingerprint; on the node this prints it:\n" +
			"  openssl x509 -in /var/lib/sauh/certs/node.pem -noout -fingerprint -sha256",
		Example: "  sauh login https://n1:8006 --user joe@pve\n  sauh login https://n1:8006 --realm corp\n  sauh login https://n1:8006 --fingerprint AB:CD:… <password-file",
	}
	cmd.Flags().StringVar(&f.user, "user", "admin@pve", "who logs in")
	cmd.Flags().StringVar(&f.realm, "realm", "", "log in with a browser, at the provider of this realm ('sauh realm list'), instead of with a password")
	cmd.Flags().Uint16Var(&f.port, "port", loginPort, "where the browser comes back to on this machine, with --realm")
	cmd.Flags().StringVar(&f.fingerprint, "fingerprint", "", "the SHA-256 of the certificate that the node has, as openssl prints it, instead of a question")
	cmd.Flags().StringVar(&f.code, "code", "", "the code of an authenticator app, if the user has one, or recovery:KEY")
	cmd.Flags().DurationVar(&f.lasts, "expires-in", 30*24*time.Hour, "how long it lasts; 0 is for ever")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		address, err := nodeURL(cmd, args[0])
		if err != nil {
			return err
		}
		if f.realm != "" && (cmd.Flags().Changed("user") || f.code != "") {
			return command.UsageError(cmd, "--realm asks the provider who you are: leave out --user and --code")
		}
		if f.realm == "" && !strings.Contains(f.user, "@") {
			return command.UsageError(cmd, "--user names the realm, too: %s@pve, or %s@pam for a user of the node itself", f.user, f.user)
		}
		if f.fingerprint != "" && fingerprint(f.fingerprint) == "" {
			return command.UsageError(cmd, "--fingerprint is the SHA-256 of a certificate, 64 hexadecimal digits, not %q", f.fingerprint)
		}
		if f.port == 0 {
			return command.UsageError(cmd, "--port is a port, from 1 to 65535")
		}
		if f.lasts < 0 {
			return command.UsageError(cmd, "--expires-in is 0 or more, not %s", f.lasts)
		}
		return logIn(env, cmd, address, f)
	}
	return cmd
}

// nodeURL is the address of a node's API; https:// and the port may be left out.
func nodeURL(cmd *cobra.Command, word string) (string, error) {
	if !strings.Contains(word, "://") {
		word = "https://" + word
	}
	u, err := url.Parse(word)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" || strings.Trim(u.Path, "/") != "" || u.User != nil {
		return "", command.UsageError(cmd, "%q is no address of a node: write https://NODE:%s", word, apiPort)
	}
	if u.Port() == "" {
		u.Host += ":" + apiPort
	}
	return "https://" + u.Host, nil
}

func logIn(env *command.Env, cmd *cobra.Command, address string, f loginFlags) error {
	switch old, err := env.ReadLogin(); {
	case err == nil:
		return fmt.Errorf("you are logged in to %s as %s: 'sauh logout' ends that", old.URL, old.User())
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	ctx := cmd.Context()
	stranger := client.New(client.Options{URL: address})
	defer stranger.Close()
	shown, err := stranger.Fingerprint(ctx)
	if err != nil {
		return err
	}
	if err := trust(env, address, shown, f.fingerprint); err != nil {
		return err
	}
	header := client.Options{URL: address, Fingerprint: shown}
	if f.realm != "" {
		f.user, header, err = browse(ctx, env, header, f.realm, f.port)
	} else {
		header, err = ticket(ctx, env, header, f)
	}
	if err != nil {
		return err
	}
	c := client.New(header)
	defer c.Close()
	l := command.Login{URL: address, Fingerprint: shown, Token: f.user + "!sauh-" + strings.ToLower(rand.Text()[:8])}
	host, _ := os.Hostname() // a note is as good without
	settings := map[string]string{"privsep": "0", "expire": expiry(env, f.lasts), "comment": "sauh login on " + host}
	if l.Secret, err = c.AddToken(ctx, l.Token, settings); err != nil {
		return fmt.Errorf("make a token for %s: %w", f.user, err)
	}
	if err := env.WriteLogin(l); err != nil {
		return errors.Join(fmt.Errorf("keep the login: %w", err), c.RemoveToken(context.WithoutCancel(ctx), l.Token))
	}
	env.Say("logged in to %s as %s; 'sauh logout' ends it", address, f.user)
	if unix.Access(cmp.Or(env.Socket, client.DefaultSocket), unix.W_OK) == nil {
		fmt.Fprintln(env.Stderr, "this machine is a node: while its agent runs, your commands go there and not to "+address)
	}
	return nil
}

// trust compares a certificate with the one that is expected, or has a person do so.
func trust(env *command.Env, address, shown, expected string) error {
	if expected != "" {
		if fingerprint(expected) != fingerprint(shown) {
			return fmt.Errorf("%s has another certificate, with the fingerprint %s: nothing was sent", address, shown)
		}
		return nil
	}
	if _, tty := output.Terminal(env.Stdin); !tty {
		return fmt.Errorf("%s has a certificate with the fingerprint %s: compare it with the node's own, and give it by --fingerprint", address, shown)
	}
	own, err := env.Confirm(fmt.Sprintf("The certificate of %s has the fingerprint\n  %s\nIs that the node's own ('sauh login --help' says how to see it)?", address, shown))
	if err == nil && !own {
		err = errors.New("the certificate is not trusted: nothing was sent")
	}
	return err
}

// fingerprint reads what a person copied: the SHA-256 of a certificate, with or without colons, or the whole line that openssl prints. "" if it is none.
func fingerprint(text string) string {
	digits := strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(text[strings.LastIndex(text, "=")+1:]), ":", ""))
	if sum, err := hex.DecodeString(digits); err != nil || len(sum) != sha256.Size {
		return ""
	}
	return digits
}

// ticket logs in with a password, and with a code where one is asked for.
func ticket(ctx context.Context, env *command.Env, o client.Options, f loginFlags) (client.Options, error) {
	if f.password == "" {
		var err error
		if f.password, err = env.ReadSecret("password of " + f.user); err != nil {
			return o, err
		}
	}
	c := client.New(o)
	defer c.Close()
	header, missing, err := c.Login(ctx, f.user, f.password, f.code)
	if missing {
		if _, tty := output.Terminal(env.Stdin); !tty {
			return o, fmt.Errorf("%s has a second factor: give its code by --code", f.user)
		}
		if f.code, err = env.ReadSecret("code of the authenticator app"); err != nil {
			return o, err
		}
		header, _, err = c.Login(ctx, f.user, f.password, f.code)
	}
	if err != nil {
		return o, fmt.Errorf("log in as %s: %w", f.user, err)
	}
	o.Header = header
	return o, nil
}

func logoutCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "logout", Short: "End what 'sauh login' began, and delete its token", Example: "  sauh logout", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			l, err := env.ReadLogin()
			if errors.Is(err, fs.ErrNotExist) {
				return errors.New("you are not logged in anywhere")
			}
			if gone := os.Remove(env.LoginPath()); gone != nil {
				return fmt.Errorf("forget the login: %w", gone)
			}
			if err != nil {
				return fmt.Errorf("the login is forgotten, and its token is still valid: %w", err)
			}
			c := l.Client()
			defer c.Close()
			if err := c.GiveUpToken(cmd.Context()); err != nil {
				return fmt.Errorf("the login is forgotten, and its token is still there: 'sauh token remove' %s: %w", output.ShellQuote(l.Token), err)
			}
			env.Say("logged out of %s", l.URL)
			return nil
		},
	}
}
