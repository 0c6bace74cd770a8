package command

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
)

// Login holds the address and the API token that `sauh login` saves.
type Login struct {
	URL         string `json:"url"`
	Fingerprint string `json:"fingerprint"`
	Token       string `json:"token"` // "joe@pve!sauh-…"
	Secret      string `json:"secret"`
}

// Client returns a client that authenticates with the login's token. The caller closes it.
func (l Login) Client() *client.Client { return client.New(l.options()) }

func (l Login) options() client.Options {
	return client.Options{URL: l.URL, Fingerprint: l.Fingerprint, Header: client.TokenHeader(l.Token, l.Secret)}
}

// User returns the user who owns the token.
func (l Login) User() string {
	user, _, _ := strings.Cut(l.Token, "!")
	return user
}

// LoginPath returns the path of the login file in the user's configuration directory.
func (env *Env) LoginPath() string {
	return filepath.Join(cmp.Or(env.Getenv("XDG_CONFIG_HOME"), filepath.Join(env.Getenv("HOME"), ".config")), "sauh",
		"login.json")
}

// ReadLogin reads the saved login. It returns [fs.ErrNotExist] if the user has not logged in.
func (env *Env) ReadLogin() (l Login, err error) {
	path := env.LoginPath()
	info, err := os.Stat(path)
	if err != nil {
		return l, err
	}
	if info.Mode().Perm()&0o077 != 0 {
		return l, fmt.Errorf("%s contains a secret and is accessible to other users; run 'chmod 600' on it, "+
			"or run 'sauh logout' and log in again", path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return l, err
	}
	if err := json.Unmarshal(b, &l); err != nil {
		return l, fmt.Errorf("%s is corrupt; delete it and log in again: %w", path, err)
	}
	return l, nil
}

// WriteLogin atomically saves the login in a file that only its owner can read.
func (env *Env) WriteLogin(l Login) error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return sys.WriteFile(env.LoginPath(), append(b, '\n'))
}
