// Package directory is the LDAP client of realms of the types ldap and ad. It checks passwords, and lists users and
// groups; core/access decides what follows from them.
//
// A listing is complete, marked as partial, or an error, because a sync may remove the users that are not in it.
package directory

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-ldap/ldap/v3"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// connectTimeout is short, because a login waits for it before it tries the second server.
	connectTimeout = 5 * time.Second
	// requestTimeout bounds one page of a search.
	requestTimeout = 60 * time.Second
)

// Client implements api.Directory. The zero value is ready for use.
type Client struct{}

// Authenticate implements api.Directory.
func (Client) Authenticate(ctx context.Context, d access.Directory, name, password string) error {
	if password == "" { // servers treat it as an anonymous bind, which succeeds
		return errors.New("the password is empty")
	}
	return withServer(ctx, d, connectTimeout, func(conn *ldap.Conn) error {
		dn, err := bindName(conn, d, name)
		if err != nil {
			return err
		}
		err = conn.Bind(dn, password)
		if err != nil && !isUnwilling(err) { // the server may have counted even an attempt that timed out
			return loginRejectedError{err}
		}
		return explainBind(err)
	})
}

// loginRejectedError is a server's decision about a user, which a second server must not be asked to repeat: each
// attempt counts towards the account's lockout.
type loginRejectedError struct{ error }

// isRefusal reports whether a bind has failed for a reason that may depend on the password.
func isRefusal(err error) bool {
	result, ok := errors.AsType[*ldap.Error](err)
	return ok && result.ResultCode < ldap.ErrorNetwork && !isUnwilling(err)
}

// isUnwilling reports whether a server has declined a bind without checking the password.
func isUnwilling(err error) bool {
	return needsEncryption(err) || ldap.IsErrorAnyOf(err, ldap.LDAPResultBusy, ldap.LDAPResultUnavailable)
}

func needsEncryption(err error) bool {
	return ldap.IsErrorAnyOf(err, ldap.LDAPResultStrongAuthRequired, ldap.LDAPResultConfidentialityRequired)
}

func explainBind(err error) error {
	if needsEncryption(err) {
		return errors.New("the server requires encryption; set mode to ldaps or ldap+starttls")
	}
	return err
}

// bindName returns the name by which the server knows a user.
func bindName(conn *ldap.Conn, d access.Directory, name string) (string, error) {
	if d.Domain != "" && strings.Contains(name, "@") {
		return name, nil
	}
	if !d.Searchable() { // with bind_dn, search instead: name@domain may be another account's principal name
		return name + "@" + d.Domain, nil
	}
	err := bindService(conn, d)
	if err == nil {
		d.BaseDN, err = baseDN(conn, d)
	}
	if err != nil {
		return "", err
	}
	result, err := conn.Search(&ldap.SearchRequest{
		BaseDN: d.BaseDN, Scope: ldap.ScopeWholeSubtree, Attributes: []string{"1.1"}, // LDAP for "no attributes"
		Filter: "(" + d.UserAttr + "=" + ldap.EscapeFilter(name) + ")",
	})
	if err != nil {
		return "", fmt.Errorf("search %s: %w", d.BaseDN, err)
	}
	entries := withoutCompatCopies(result.Entries)
	if n := len(entries); n != 1 {
		return "", loginRejectedError{fmt.Errorf("the directory has %d entries with that %s", n, d.UserAttr)}
	}
	return entries[0].DN, nil
}

// compatDN matches the normalized DN of a user or group in FreeIPA's tree for old clients.
var compatDN = regexp.MustCompile(`^([^,]+,cn=(?:users|groups)),cn=compat((?:,dc=[^,]+)+)$`)

// withoutCompatCopies removes the copies that FreeIPA shows below cn=compat, if their originals are among the entries.
func withoutCompatCopies(entries []*ldap.Entry) []*ldap.Entry {
	found := map[string]bool{}
	for _, e := range entries {
		found[normalDN(e.DN)] = true
	}
	return slices.DeleteFunc(entries, func(e *ldap.Entry) bool {
		m := compatDN.FindStringSubmatch(normalDN(e.DN))
		return m != nil && found[m[1]+",cn=accounts"+m[2]]
	})
}

// baseDN returns base_dn, or else the domain that an Active Directory server names.
func baseDN(conn *ldap.Conn, d access.Directory) (string, error) {
	if d.BaseDN != "" {
		return d.BaseDN, nil
	}
	root, err := readEntry(conn, "", "defaultNamingContext")
	if err != nil {
		return "", fmt.Errorf("%w; set base_dn", err)
	}
	return root.GetEqualFoldAttributeValue("defaultNamingContext"), nil
}

// bindService logs in as bind_dn. Without one, the connection stays anonymous.
func bindService(conn *ldap.Conn, d access.Directory) error {
	if d.BindDN == "" {
		return nil
	}
	if d.Password == "" {
		return errors.New("bind_dn has no password; set the realm's password")
	}
	err := conn.Bind(d.BindDN, d.Password)
	if isRefusal(err) {
		return fmt.Errorf("bind as %s: %w; check bind_dn and its password", d.BindDN, err)
	}
	return explainBind(err)
}

// Check implements api.Directory.
func (Client) Check(ctx context.Context, d access.Directory, connect bool) error {
	if err := checkSyntax(d); err != nil || !connect {
		return err
	}
	return withServer(ctx, d, connectTimeout, func(conn *ldap.Conn) error {
		if err := bindService(conn, d); err != nil || d.BaseDN == "" || !d.Searchable() {
			return err // without bind_dn, Active Directory allows logins but no search
		}
		if _, err := readEntry(conn, d.BaseDN, "1.1"); err != nil {
			return fmt.Errorf("%w; check base_dn, and the permissions of bind_dn", err)
		}
		return nil
	})
}

func checkSyntax(d access.Directory) error {
	for key, dn := range map[string]string{"base_dn": d.BaseDN, "group_dn": d.GroupDN} {
		if _, err := ldap.ParseDN(dn); err != nil {
			return model.Invalidf(key, "invalid distinguished name '%s'; use the form ou=people,dc=example,dc=com", dn)
		}
	}
	for key, filter := range map[string]string{"filter": d.UserFilter, "group_filter": d.GroupFilter} {
		if _, err := ldap.CompileFilter(enclosed(filter)); err != nil && filter != "" {
			return model.Invalidf(key, "invalid search filter '%s'; use the form (&(ou=it)(!(uid=test)))", filter)
		}
	}
	return nil
}

// withServer calls f with a connection to each server until one gives a result. timeout bounds each request. The error
// is model.ErrUnavailable unless a server has refused a user's login.
func withServer(ctx context.Context, d access.Directory, timeout time.Duration, f func(*ldap.Conn) error) error {
	var failures []string
	for _, server := range d.Servers {
		err := withConn(ctx, d, server, timeout, f)
		if _, decided := errors.AsType[loginRejectedError](err); err == nil || decided {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		failures = append(failures, server+": "+err.Error())
	}
	return model.Errorf(model.ErrUnavailable, "directory of realm '%s': %s", d.Realm, strings.Join(failures, "; "))
}

func withConn(
	ctx context.Context, d access.Directory, server string, timeout time.Duration, f func(*ldap.Conn) error,
) error {
	socket, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", server)
	if err != nil {
		return fmt.Errorf("%w; check the server's name and port", err)
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	_ = socket.SetDeadline(time.Now().Add(connectTimeout)) // for the handshake; a closed socket fails there too
	conn, err := start(ctx, d, server, socket)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = socket.SetDeadline(time.Time{})
	conn.SetTimeout(timeout)
	return f(conn)
}

// start begins an LDAP session on a socket, with TLS if the mode has it.
func start(ctx context.Context, d access.Directory, server string, socket net.Conn) (*ldap.Conn, error) {
	var config *tls.Config
	if d.Mode != access.ModePlain {
		var err error
		if config, err = tlsConfig(d, server); err != nil {
			return nil, err
		}
	}
	if d.Mode == access.ModeTLS {
		secure := tls.Client(socket, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			return nil, handshakeError(d, err)
		}
		socket = secure
	}
	conn := ldap.NewConn(socket, d.Mode == access.ModeTLS)
	conn.SetTimeout(connectTimeout)
	conn.Start()
	if d.Mode == access.ModeStartTLS {
		if err := conn.StartTLS(config); err != nil {
			_ = conn.Close()
			return nil, handshakeError(d, err)
		}
	}
	return conn, nil
}

func handshakeError(d access.Directory, err error) error {
	if strings.Contains(err.Error(), "x509: ") { // go-ldap does not wrap the error of StartTLS
		return fmt.Errorf("%w; set capath to the CA's certificate ('sauh realm set %s --capath FILE'), "+
			"and use a server name that the certificate has, or accept any certificate with --verify=false", err,
			d.Realm)
	}
	return fmt.Errorf("start TLS: %w; check mode and port, and enable TLS on the server, "+
		"or send passwords unencrypted with 'sauh realm set %s --mode ldap'", err, d.Realm)
}
