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
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/access"
)

// apiPort is the port of the nodes' HTTPS API.
const apiPort = "8006"

// loginFlags are the flags of `sauh login`.
type loginFlags struct {
	user, realm, fingerprint, code string
	password                       string // prompted for if empty
	lifetime                       time.Duration
	port                           uint16
}

func loginCommand(env *command.Env) *cobra.Command {
	var f loginFlags
	cmd := &cobra.Command{
		Use: "login https://NODE:8006", Short: "Log in to a remote cluster", Args: command.Args("https://NODE:8006"),
		Long: `The password is prompted for or read from standard input, and exchanged for an API token. The token
is stored in ~/.config/sauh/login.json, which only you can read. On a node, root's commands always
go to the local agent, even after a login. The login ends when the user's password changes or the
user is disabled; for scripts, create a token with 'sauh token add'.

The node's certificate is verified by its fingerprint. To print it, run this on the node:
  openssl x509 -in /var/lib/sauh/certs/node.pem -noout -fingerprint -sha256
For the cluster address, run 'sauh cluster address show' instead.`,
		Example: "  sauh login https://n1:8006 --user joe@pve\n  sauh login https://n1:8006 --realm corp\n" +
			"  sauh login https://n1:8006 --fingerprint AB:CD:… <password-file",
	}
	cmd.Flags().StringVar(&f.user, "user", "admin@pve", "user to log in as")
	cmd.Flags().StringVar(&f.realm, "realm", "",
		"log in with a browser through this OpenID Connect realm (see 'sauh realm list') instead of with a password")
	cmd.Flags().Uint16Var(&f.port, "port", loginPort, "with --realm: local port for the browser redirect")
	cmd.Flags().StringVar(&f.fingerprint, "fingerprint", "",
		"expected SHA-256 fingerprint of the node certificate, as printed by openssl; skips the prompt")
	cmd.Flags().StringVar(&f.code, "code", "", "second factor: TOTP code or recovery:KEY")
	cmd.Flags().DurationVar(&f.lifetime, "expires-in", 30*24*time.Hour,
		"lifetime of the login, if its realm allows it; 0 means no expiry")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		address, err := nodeURL(cmd, args[0])
		if err != nil {
			return err
		}
		if f.realm != "" && (cmd.Flags().Changed("user") || f.code != "") {
			return command.UsageError(cmd, "--realm cannot be combined with --user or --code: "+
				"the provider authenticates the user; for a realm with passwords, use only --user NAME@REALM")
		}
		if f.realm == "" && !strings.Contains(f.user, "@") {
			return command.UsageError(cmd,
				"--user must include the realm: %s@pve, or %s@pam for a system user of the node", f.user, f.user)
		}
		if f.fingerprint != "" && fingerprint(f.fingerprint) == "" {
			return command.UsageError(cmd,
				"--fingerprint must be a SHA-256 fingerprint of 64 hexadecimal digits, not %q", f.fingerprint)
		}
		if f.port == 0 {
			return command.UsageError(cmd, "--port must be from 1 to 65535")
		}
		if f.lifetime < 0 {
			return command.UsageError(cmd, "--expires-in must be 0 or more, not %s", f.lifetime)
		}
		return logIn(env, cmd, address, f)
	}
	return cmd
}

// nodeURL parses the address of a node's API; https:// and the port are optional.
func nodeURL(cmd *cobra.Command, word string) (string, error) {
	if !strings.Contains(word, "://") {
		word = "https://" + word
	}
	u, err := url.Parse(word)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" || strings.Trim(u.Path, "/") != "" || u.User != nil {
		return "", command.UsageError(cmd, "invalid node address %q: expected https://NODE:%s", word, apiPort)
	}
	if u.Port() == "" {
		u.Host += ":" + apiPort
	}
	return "https://" + u.Host, nil
}

func logIn(env *command.Env, cmd *cobra.Command, address string, f loginFlags) error {
	switch old, err := env.ReadLogin(); {
	case err == nil:
		return fmt.Errorf("already logged in to %s as %s; run 'sauh logout' first", old.URL, old.User())
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	ctx := cmd.Context()
	unverified := client.New(client.Options{URL: address})
	defer unverified.Close()
	shown, err := unverified.Fingerprint(ctx, func(shown string) bool {
		return fingerprint(shown) == fingerprint(f.fingerprint)
	})
	if err != nil {
		return err
	}
	if err := verifyFingerprint(env, address, shown, f.fingerprint); err != nil {
		return err
	}
	opts := client.Options{URL: address, Fingerprint: shown}
	if f.realm != "" {
		f.user, opts, err = browserLogin(ctx, env, opts, f.realm, f.port)
	} else {
		opts, err = passwordLogin(ctx, env, opts, f)
	}
	if err != nil {
		return err
	}
	opts.Warn = func(text string) { env.Warn("WARN: " + text) }
	c := client.New(opts)
	defer c.Close()
	name := access.LoginTokenPrefix + strings.ToLower(rand.Text()[:8])
	l := command.Login{URL: address, Fingerprint: shown, Token: f.user + "!" + name}
	host, _ := os.Hostname() // the comment works without it
	settings := map[string]string{
		"privsep": "0", "expire": expiry(env, f.lifetime), "comment": access.LoginTokenComment + host,
	}
	if l.Secret, err = c.AddToken(ctx, l.Token, settings); err != nil {
		return fmt.Errorf("create API token for %s: %w", f.user, err)
	}
	if err := env.WriteLogin(l); err != nil {
		return errors.Join(fmt.Errorf("save login: %w", err), c.RemoveToken(context.WithoutCancel(ctx), l.Token))
	}
	env.Say("logged in to %s as %s; run 'sauh logout' to log out", address, f.user)
	if unix.Access(cmp.Or(env.Socket, client.DefaultSocket), unix.W_OK) == nil {
		fmt.Fprintln(env.Stderr,
			"this host is a node: while its agent is running, commands go to the local agent instead of "+address)
	}
	return nil
}

// verifyFingerprint compares a certificate's fingerprint with the expected one, or asks the user to confirm it.
func verifyFingerprint(env *command.Env, address, shown, expected string) error {
	if expected != "" {
		if fingerprint(expected) != fingerprint(shown) {
			return fmt.Errorf("the certificate of %s has a different fingerprint, %s; no credentials were sent",
				address, shown)
		}
		return nil
	}
	if _, tty := output.Terminal(env.Stdin); !tty {
		return fmt.Errorf(
			"the certificate of %s has the fingerprint %s; verify it on the node and pass it with --fingerprint",
			address, shown,
		)
	}
	confirmed, err := env.Confirm(fmt.Sprintf("The certificate of %s has the fingerprint\n  %s\n"+
		"Does it match the node's certificate (see 'sauh login --help')?", address, shown))
	if err == nil && !confirmed {
		err = errors.New("certificate not trusted; no credentials were sent")
	}
	return err
}

// fingerprint normalizes a pasted SHA-256 fingerprint, with or without colons, or the whole line that openssl prints.
// It returns "" for invalid input.
func fingerprint(text string) string {
	digits := strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(text[strings.LastIndex(text, "=")+1:]), ":", ""))
	if sum, err := hex.DecodeString(digits); err != nil || len(sum) != sha256.Size {
		return ""
	}
	return digits
}

// passwordLogin logs in with a password and, if required, a second factor. It returns o with the ticket in its header.
func passwordLogin(ctx context.Context, env *command.Env, o client.Options, f loginFlags) (client.Options, error) {
	if f.password == "" {
		var err error
		if f.password, err = env.ReadSecret("password for " + f.user); err != nil {
			return o, err
		}
	}
	c := client.New(o)
	defer c.Close()
	header, needsSecondFactor, err := c.Login(ctx, f.user, f.password, f.code)
	if needsSecondFactor {
		if _, tty := output.Terminal(env.Stdin); !tty {
			return o, fmt.Errorf("%s requires a second factor; pass the code with --code", f.user)
		}
		if f.code, err = env.ReadSecret("TOTP code"); err != nil {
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
		Use: "logout", Short: "Log out and revoke the login token", Example: "  sauh logout", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			l, err := env.ReadLogin()
			if errors.Is(err, fs.ErrNotExist) {
				return errors.New("not logged in")
			}
			if removeErr := os.Remove(env.LoginPath()); removeErr != nil {
				return fmt.Errorf("remove saved login: %w", removeErr)
			}
			if err != nil {
				return fmt.Errorf("the saved login was removed, but its token is still valid: %w", err)
			}
			c := l.Client()
			defer c.Close()
			err = c.RevokeOwnToken(cmd.Context())
			if refused, ok := errors.AsType[*client.Error](err); ok && refused.Status == http.StatusUnauthorized {
				err = nil // the login has already ended
			}
			if err != nil {
				if other, ok := errors.AsType[*client.CertificateError](err); ok {
					err = other // the outer error would advise the user to log out
				}
				return fmt.Errorf(
					"the saved login was removed, but its token was not revoked (run 'sauh token remove' for %s): %w",
					output.ShellQuote(l.Token), err,
				)
			}
			env.Say("logged out of %s", l.URL)
			return nil
		},
	}
}
