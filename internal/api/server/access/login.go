package access

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// loginLimiter throttles password guessing. It is safe for concurrent use.
type loginLimiter struct {
	mu       sync.Mutex
	throttle access.LoginThrottle
	now      func() time.Time
}

func newLoginLimiter(now func() time.Time) *loginLimiter {
	return &loginLimiter{now: now}
}

// throttleKeys returns the keys by which failures are counted: the address, and the address with the user. Another
// user's login from that address does not reset the latter.
func throttleKeys(from, user string) [2]string { return [2]string{from, from + " " + user} }

// wait returns an error while attempts from that address are throttled.
func (l *loginLimiter) wait(from, user string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, source := range throttleKeys(from, user) {
		if wait := l.throttle.Wait(source, l.now()); wait > 0 {
			return model.Errorf(model.ErrForbidden, "too many failed login attempts; wait %d seconds",
				int(wait.Seconds())+1)
		}
	}
	return nil
}

// record counts the result of a login. It ignores failures that the client did not cause.
func (l *loginLimiter) record(from, user string, err error) {
	for _, transient := range []error{
		model.ErrNoQuorum, model.ErrUnavailable, context.Canceled, context.DeadlineExceeded,
	} {
		if errors.Is(err, transient) {
			return
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, source := range throttleKeys(from, user) {
		if err == nil {
			l.throttle.Reset(source)
		} else {
			l.throttle.RecordFailure(source, l.now())
		}
	}
}

// Login serves password and OpenID Connect logins, and throttles failed attempts.
type Login struct {
	accounts  api.Access
	cluster   api.Cluster
	openID    api.OpenID
	directory api.Directory
	byType    map[string]authenticator
	logins    *loginLimiter
	log       *slog.Logger
}

// NewLogin returns the login handler. now is the clock for throttling; log receives the reasons for failed logins.
func NewLogin(
	accounts api.Access,
	cluster api.Cluster,
	openID api.OpenID,
	directory api.Directory,
	now func() time.Time,
	log *slog.Logger,
) *Login {
	h := &Login{
		accounts: accounts, cluster: cluster, openID: openID, directory: directory, logins: newLoginLimiter(now),
		log: log,
	}
	h.byType = h.authenticators()
	return h
}

// Routes returns the routes that h serves.
func (h *Login) Routes() []rest.Route {
	return append(h.sessionRoutes(),
		rest.Handle("GET /access/ticket", func(context.Context, *rest.Call) (any, error) { return nil, nil }),
		rest.Handle("POST /access/ticket", h.login, rest.Required(rest.MaxText("username", 64)),
			rest.MaxText("realm", 32), rest.Required(rest.Secret(rest.Text("password"))), rest.Secret(rest.Text("otp")),
			rest.Secret(rest.Text("tfa-challenge")),
			rest.MaxText("path", 64), rest.MaxText("privs", 64), rest.Flag("new-format")),
		rest.Handle("DELETE /sauh/token", h.revokeOwnToken),
		rest.Handle("GET /access/openid", rest.Index("/access/openid")),
		h.openIDBeginRoute(), h.openIDLoginRoute(),
	)
}

// login returns the same error for every failure, so that it does not reveal which users exist. The reason is logged.
func (h *Login) login(ctx context.Context, c *rest.Call) (any, error) {
	user := c.Args["username"]
	if realm := c.Args["realm"]; realm != "" {
		user += "@" + realm
	}
	response, err := h.tryLogin(ctx, c, user)
	if err != nil {
		h.log.Warn("login refused", "user", user, "from", c.From, "why", err)
		return nil, rest.Errorf(http.StatusUnauthorized, "authentication failure")
	}
	return response, nil
}

func (h *Login) tryLogin(ctx context.Context, c *rest.Call, user string) (any, error) {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return nil, err
	}
	user = db.LoginName(user)
	if err := h.logins.wait(c.From, user); err != nil {
		return nil, err
	}
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, err
	}
	if db, err = rest.LoadAccessDB(h.accounts); err != nil { // the signing keys may have been rotated
		return nil, err
	}
	now, challenge := time.Now(), access.Challenge{}
	var session access.Session
	missing := false
	if challengeTicket := c.Args["tfa-challenge"]; challengeTicket != "" {
		session, err = keys.VerifyChallenge(challengeTicket, db.Password, now)
		if err != nil || session.User != user {
			err = access.ErrTicket
		} else if err = h.accounts.Revocations().Check(session, now); err == nil {
			err = h.secondFactor(ctx, user, c.Args["password"])
		}
	} else if password := c.Args["password"]; isTicket(password) {
		session, err = h.renew(user, password)
	} else if session, err = h.firstFactor(ctx, c.From, db, user, password); err == nil {
		challenge, missing = db.Factors.Challenge(user)
		if otp := c.Args["otp"]; missing && otp != "" {
			missing, err = false, h.secondFactor(ctx, user, otp)
		} else if !missing && db.RequiresFactor(user) {
			err = errors.New("the realm has the option tfa, but the user has no second factor in Sauh")
		}
	}
	if err == nil {
		err = db.MayLogIn(user, now)
	}
	h.logins.record(c.From, user, err)
	if err != nil {
		return nil, err
	}
	c.LoggedIn = user
	if missing {
		c.LogAttrs = append(c.LogAttrs, slog.Bool("second-factor-missing", true))
		return rest.Object{
			"username": user, "ticket": keys.ChallengeTicket(session, db.Password(user), challenge, now),
			"CSRFPreventionToken": keys.CSRF(user, now), "NeedTFA": 1,
		}, nil
	}
	privs := db.Privileges(user)
	if path := c.Args["path"]; path != "" {
		return rest.Object{"username": user}, privs.Need(path, pveconf.SplitList(c.Args["privs"])...)
	}
	return h.ticket(ctx, privs, keys.Ticket(session, db.Password(user), now), keys.CSRF(user, now)), nil
}

// revokeOwnToken deletes the calling token. Proxmox VE does not allow that.
func (h *Login) revokeOwnToken(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Caller.ID()
	if _, _, isToken := access.SplitToken(id); !isToken {
		return nil, rest.Errorf(http.StatusBadRequest, "%s did not log in with a token", id)
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error { return b.RemoveToken(id) })
}

func (h *Login) ticket(ctx context.Context, privs *access.Privileges, ticket, csrf string) rest.Object {
	caps := rest.Object{}
	for part, privileges := range privs.Capabilities() {
		caps[part] = setObject(privileges)
	}
	response := rest.Object{"username": privs.ID(), "ticket": ticket, "CSRFPreventionToken": csrf, "cap": caps}
	if st, err := h.cluster.Status(ctx); err == nil && privs.Has("/", "Sys.Audit") {
		response["clustername"] = st.Name
	}
	return response
}

// setObject encodes a set as Proxmox VE does, with 1 for each member.
func setObject(set map[string]bool) rest.Object {
	out := rest.Object{}
	for k := range set {
		out[k] = 1
	}
	return out
}

func isTicket(password string) bool { return strings.HasPrefix(password, "PVE:") }

// newSessionID has 60 random bits. It is not a secret, and only tells apart the sessions of one user.
func newSessionID() string { return rand.Text()[:12] }

// renew continues the session of a ticket. Root's ticket also opens a session of any other user, which ends with
// root's.
func (h *Login) renew(user, ticket string) (access.Session, error) {
	revoked := h.accounts.Revocations()
	old, err := rest.VerifyTicket(h.accounts, ticket)
	if err != nil || old.User == user {
		return old, err
	}
	if old.User != access.Root {
		return old, access.ErrTicket
	}
	s := revoked.Begin(user, newSessionID(), time.Unix(old.Start, 0))
	s.RootID, s.Serial = old.ID, max(s.Serial, old.Serial)
	return s, nil
}

// firstFactor starts a session if the password is correct.
func (h *Login) firstFactor(
	ctx context.Context, from string, db *access.Database, user, password string,
) (access.Session, error) {
	revoked := h.accounts.Revocations() // read first, so that a password change during the check ends the session
	if err := h.password(ctx, from, db, user, password); err != nil {
		return access.Session{}, err
	}
	name, realmName, _ := access.SplitUser(user)
	if realm, _ := db.Realms.Realm(realmName); realm.IsDirectory() { // the password check has found the realm
		if err := h.refreshAccount(ctx, realm, name); err != nil {
			return access.Session{}, err
		}
		revoked = h.accounts.Revocations()
	}
	return revoked.Begin(user, newSessionID(), time.Now()), nil
}

// refreshAccount records the directory's account state of a user who has just logged in there. Otherwise, the next
// periodic check would end the new session because of an earlier password change.
func (h *Login) refreshAccount(ctx context.Context, realm access.Realm, name string) error {
	d, err := realm.Directory()
	if err != nil {
		return err
	}
	id := name + "@" + realm.Name
	accounts, err := h.directory.Accounts(ctx, d, []string{name})
	if err != nil || len(accounts) == 0 { // the directory has accepted the password, so the account is enabled
		accounts = map[string]access.DirectoryAccount{id: {}}
	}
	if err := h.accounts.SetDirectoryAccounts(ctx, accounts); err != nil || !accounts[id].Disabled {
		return err
	}
	return errors.New("the account is disabled in the directory")
}

// secondFactor accepts a code only once its use has been stored.
func (h *Login) secondFactor(ctx context.Context, user, response string) error {
	var codeErr error
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		codeErr = b.Factors.Verify(user, response, time.Now())
		return nil
	})
	if codeErr != nil { // even if the failure could not be stored
		return codeErr
	}
	return err
}

// ConfirmFunc checks the user's own password before a sensitive change; see [Login.Confirm].
type ConfirmFunc func(ctx context.Context, c *rest.Call, param string) error

// Confirm requires everyone except root to give their own password in the named parameter, so that a stolen ticket
// cannot be used to take over an account.
func (h *Login) Confirm(ctx context.Context, c *rest.Call, param string) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	if !c.Args.Has(param) {
		return rest.InvalidParam(param, "password is required to modify user")
	}
	user := c.Caller.ID()
	if err := h.logins.wait(c.From, user); err != nil {
		return err
	}
	db, err := h.accounts.AccessDB()
	if err != nil {
		return err
	}
	err = h.password(ctx, c.From, db, user, c.Args[param])
	h.logins.record(c.From, user, err)
	if errors.Is(err, model.ErrUnavailable) {
		return model.Errorf(model.ErrUnavailable, "your password cannot be checked now; try again later")
	}
	if err != nil {
		return model.Errorf(model.ErrForbidden, "your current password is incorrect")
	}
	return nil
}
