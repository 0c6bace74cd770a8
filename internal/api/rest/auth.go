package rest

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// Headers in which a forwarding member passes on the user, the client address and the session. They are trusted only
// with a member's certificate.
const (
	userHeader    = "Sauh-User"
	fromHeader    = "Sauh-From"
	sessionHeader = "Sauh-Session"
)

// csrfHeader carries the CSRF token, which changing requests must send together with a ticket.
const csrfHeader = "CSRFPreventionToken"

// notLoggedIn returns a 401 error without a body, as clients expect.
func notLoggedIn(why string) error {
	return &Error{status: http.StatusUnauthorized, message: why, noBody: true}
}

// isMember reports whether a request came over the root-only socket or with a certificate from the cluster's CA.
func (s *Server) isMember(r *http.Request) bool {
	return s.cfg.Local(r) || r.TLS != nil && len(r.TLS.VerifiedChains) > 0
}

// authenticate returns the privileges of a request's sender, or an error for missing or invalid credentials. session is
// the result of [Server.sessionOf].
func (s *Server) authenticate(r *http.Request, path []string, session *access.Session) (*access.Privileges, error) {
	if s.isMember(r) {
		named := r.Header.Values(userHeader)
		if s.cfg.Local(r) || len(named) == 0 || named[0] == access.Root {
			return s.root.Privileges(access.Root), nil // works even if the user files cannot be read
		}
		db, err := LoadAccessDB(s.cfg.Access)
		if err != nil {
			return nil, err
		}
		return db.Privileges(named[0]), nil
	}
	if r.TLS == nil {
		return nil, notLoggedIn("No ticket")
	}
	kind, credentials := s.credentials(r)
	switch kind {
	case ticketCookie:
		return s.authenticateTicket(r, path, session)
	case tokenKey:
		return s.authenticateToken(credentials)
	}
	return nil, notLoggedIn("No ticket")
}

// LoadAccessDB returns the users and permissions, or a 401 error if accounts is nil because the node is not a member.
func LoadAccessDB(accounts api.Access) (*access.Database, error) {
	if accounts == nil {
		return nil, notLoggedIn("No ticket")
	}
	return accounts.AccessDB()
}

const (
	ticketCookie = "PVEAuthCookie"
	tokenKey     = "PVEAPIToken"
)

// credentials finds a ticket in the cookie, or else a ticket or token in the Authorization header. Only some clients
// percent-encode them.
func (s *Server) credentials(r *http.Request) (kind, credentials string) {
	for _, name := range []string{s.cfg.SessionCookie, ticketCookie} {
		if c, err := r.Cookie(name); err == nil && c.Value != "" {
			return ticketCookie, decoded(c.Value)
		}
	}
	header := r.Header.Get("Authorization")
	for _, kind := range []string{ticketCookie, tokenKey} {
		if rest, ok := strings.CutPrefix(header, kind); ok && rest != "" && strings.ContainsRune("= ", rune(rest[0])) {
			return kind, decoded(strings.TrimSpace(rest[1:]))
		}
	}
	return "", ""
}

// SessionCookie returns the name of the cookie in which the web UI keeps its ticket.
func (c *Call) SessionCookie() string { return c.server.cfg.SessionCookie }

func decoded(s string) string {
	if plain, err := url.PathUnescape(s); err == nil {
		return plain
	}
	return s
}

func (s *Server) authenticateTicket(
	r *http.Request, path []string, session *access.Session,
) (*access.Privileges, error) {
	db, err := LoadAccessDB(s.cfg.Access)
	if err != nil {
		return nil, err
	}
	if session == nil || checkSession(s.cfg.Access, db, *session) != nil {
		return nil, notLoggedIn("permission denied - invalid PVE ticket")
	}
	user, now := session.User, time.Now()
	if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" ||
		db.Keys.VerifyCSRF(r.Header.Get(csrfHeader), user, now) {
		return db.Privileges(user), nil
	}
	// Clients upload files and open consoles without the CSRF token. Browsers mark cross-origin requests, which are
	// refused.
	exempt := r.Method == http.MethodGet || r.Method == http.MethodPost && isUpload(path)
	if r.Method == http.MethodGet && len(path) > 0 && path[len(path)-1] == "vncwebsocket" {
		return db.Privileges(user), nil // the route also requires a console ticket, which another site cannot know
	}
	if !exempt || http.NewCrossOriginProtection().Check(asPost(r)) != nil {
		return nil, &Error{
			status: http.StatusUnauthorized, message: "Permission denied - invalid csrf token", noBody: true,
			user: user,
		}
	}
	return db.Privileges(user), nil
}

// isUpload distinguishes /nodes/n1/storage/nas/upload from a token or another object named "upload".
func isUpload(path []string) bool {
	return len(path) == 5 && path[0] == "nodes" && path[2] == "storage" && path[4] == "upload"
}

// asPost returns r as a POST, because the cross-origin check skips safe methods.
func asPost(r *http.Request) *http.Request {
	post := r.WithContext(r.Context())
	post.Method = http.MethodPost
	return post
}

func (s *Server) authenticateToken(credentials string) (*access.Privileges, error) {
	db, err := LoadAccessDB(s.cfg.Access)
	if err != nil {
		return nil, err
	}
	id, secret, _ := strings.Cut(credentials, "=")
	if _, _, ok := access.SplitToken(id); !ok || !access.VerifyToken(db.Secrets[id], secret) ||
		db.MayLogIn(id, time.Now()) != nil || s.cfg.Access.Revocations().Disabled(id) {
		return nil, notLoggedIn("invalid token value!")
	}
	return db.Privileges(id), nil
}

// clientAddress returns a request's original source address. For IPv6 it is the /64, which one customer controls
// entirely.
func (s *Server) clientAddress(r *http.Request) string {
	if s.cfg.Local(r) {
		return "local"
	}
	if from := r.Header.Get(fromHeader); from != "" && s.isMember(r) {
		return from
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	addr, err2 := netip.ParseAddr(host)
	if err != nil || err2 != nil {
		return r.RemoteAddr
	}
	if addr = addr.Unmap(); addr.Is6() {
		if p, err := addr.Prefix(64); err == nil {
			return p.String()
		}
	}
	return addr.String()
}

// SigningKeys returns the ticket signing keys and rotates them when due. Without quorum the old keys stay in use.
func SigningKeys(ctx context.Context, accounts api.Access) (access.Keys, error) {
	db, err := LoadAccessDB(accounts)
	if err != nil || !db.Keys.Due(time.Now()) {
		return keysOf(db), err
	}
	var keys access.Keys
	err = accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		if now := time.Now(); b.Keys.Due(now) {
			secret := make([]byte, access.KeySize)
			_, _ = rand.Read(secret) // never fails
			b.Keys = b.Keys.Rotate(now, secret)
		}
		keys = b.Keys
		return nil
	})
	if errors.Is(err, model.ErrNoQuorum) && len(db.Keys) > 0 {
		return db.Keys, nil
	}
	return keys, err
}

func keysOf(b *access.Database) access.Keys {
	if b == nil {
		return nil
	}
	return b.Keys
}
