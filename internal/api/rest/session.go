package rest

import (
	"cmp"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
)

// VerifyTicket returns the session of a ticket, unless the ticket is invalid or the session has ended.
func VerifyTicket(accounts api.Access, ticket string) (access.Session, error) {
	db, err := LoadAccessDB(accounts)
	if err != nil {
		return access.Session{}, err
	}
	s, err := db.Keys.Verify(ticket, db.Password, time.Now())
	if err != nil {
		return s, err
	}
	return s, checkSession(accounts, db, s)
}

func checkSession(accounts api.Access, db *access.Database, s access.Session) error {
	now := time.Now()
	return cmp.Or(db.CheckSession(accounts.Revocations(), s, now), db.MayLogIn(s.User, now))
}

// sessionOf returns the session in which a request was sent, or nil if it has no correctly signed ticket. The session
// may have ended.
func (s *Server) sessionOf(r *http.Request) *access.Session {
	var session access.Session
	err := access.ErrTicket
	if s.isMember(r) {
		session, err = access.DecodeSession(r.Header.Get(sessionHeader))
	} else if kind, ticket := s.credentials(r); kind == ticketCookie {
		if db, unreadable := LoadAccessDB(s.cfg.Access); unreadable == nil {
			session, err = db.Keys.Verify(ticket, db.Password, time.Now())
		}
	}
	if err != nil {
		return nil
	}
	return &session
}

// Session returns the session of the request's ticket, unless it has ended. It needs no CSRF token.
func (c *Call) Session() (s access.Session, ok bool) {
	db, err := LoadAccessDB(c.server.cfg.Access)
	if err != nil || c.session == nil || checkSession(c.server.cfg.Access, db, *c.session) != nil {
		return s, false
	}
	return *c.session, true
}

// CurrentPrivileges authenticates the user of a long-running request again, and returns the user's current privileges.
func (c *Call) CurrentPrivileges() (*access.Privileges, error) {
	id, accounts := c.Caller.ID(), c.server.cfg.Access
	if id == access.Root && c.session == nil { // on the local socket, or a member
		return c.Caller, nil
	}
	db, err := LoadAccessDB(accounts)
	if err != nil {
		return nil, err
	}
	if err := db.MayLogIn(id, time.Now()); err != nil {
		return nil, err
	}
	revoked := accounts.Revocations()
	if revoked.Disabled(id) || c.session != nil && db.CheckSession(revoked, *c.session, time.Now()) != nil {
		return nil, notLoggedIn(access.ErrSessionEnded.Error())
	}
	now := db.Credential(id)
	if c.credential == nil {
		c.credential = &now
	}
	if *c.credential != now { // changing a stolen credential must end the requests that use it
		return nil, notLoggedIn("the password or token secret has changed; log in again")
	}
	return db.Privileges(id), nil
}
