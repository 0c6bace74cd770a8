package quickstart

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
)

// adminUser is the name that `sauh cluster create` uses, too.
const adminUser = "admin@pve"

func (s *setup) caPath() string { return filepath.Join(s.lab.SetupDir(), "ca.pem") }

// addLogin creates the administrator and logs in from the host, as the user will. A password that the user has set is
// left alone.
func (s *setup) addLogin(ctx context.Context) error {
	s.progress("checking the login")
	ca, err := os.ReadFile(filepath.Join(s.lab.StateDir(firstNode()), "certs", "ca.pem"))
	if err != nil {
		return err
	}
	if err := sys.WritePublicFile(s.caPath(), ca); err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return s.ensure(ctx, "create the user "+adminUser, firstNode(), func(ctx context.Context, c *client.Client) error {
		users, err := c.Users(ctx)
		if err == nil && !slices.ContainsFunc(users, func(u client.User) bool { return u.ID == adminUser }) {
			err = c.AddUser(ctx, adminUser, s.state.Password, map[string]string{"comment": "created with the lab"})
		}
		if err != nil {
			return err
		}
		remote := client.New(client.Options{
			URL: "https://" + s.node(firstNode()).Forward, TLS: &tls.Config{RootCAs: roots},
		})
		defer remote.Close()
		_, _, err = remote.Login(ctx, adminUser, s.state.Password, "")
		if refused, ok := errors.AsType[*client.Error](err); ok && refused.Status == http.StatusUnauthorized {
			return nil
		} else if err != nil {
			return err
		}
		s.passwordWorks = true
		return c.Grant(ctx, "/", adminUser, "Administrator", true, false)
	})
}

// addClusterAddress sets the cluster address, the floating IP address of the web UI and the API. It keeps an address
// that the user has set, although no host port is forwarded to it.
func (s *setup) addClusterAddress(ctx context.Context) error {
	if s.web = s.nodes[0].Forward; s.forward == "" {
		return nil
	}
	return s.ensure(ctx, "set the cluster address", firstNode(), func(ctx context.Context, c *client.Client) error {
		st, err := c.ClusterAddress(ctx)
		if err == nil && st.Address == "" {
			st, err = c.SetClusterAddress(ctx, lab.FloatingAddress, nil)
		}
		if err != nil || !strings.HasPrefix(st.Address, lab.FloatingAddress+"/") {
			return err
		}
		s.web = s.forward
		remote := client.New(client.Options{URL: "https://" + s.web})
		defer remote.Close()
		_, err = remote.Fingerprint(ctx, nil)
		return err
	})
}
