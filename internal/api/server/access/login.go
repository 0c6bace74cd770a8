package api

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// loginsAtOnce bounds the memory and the processors that strangers can have a node spend on passwords.
const loginsAtOnce = 2

// logins slows down who guesses.
type logins struct {
	mu    sync.Mutex
	brake access.Brake
	turns chan struct{}
	now   func() time.Time
}

// sources are what wrong logins are counted by: the address, and what it tries of one user, which another user's login from there does not forgive.
func sources(from, user string) [2]string { return [2]string{from, from + " " + user} }

// wait returns an error while nothing from there counts.
func (l *logins) wait(from, user string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, source := range sources(from, user) {
		if wait := l.brake.Wait(source, l.now()); wait > 0 {
			return model.Errorf(model.ErrForbidden, "too many wrong passwords: wait %d seconds", int(wait.Seconds())+1)
		}
	}
	return nil
}

// ended counts a login by how it ended. One that failed for a reason that says nothing of who tried counts neither for nor against him.
func (l *logins) ended(from, user string, err error) {
	for _, nobodysFault := range []error{model.ErrNoQuorum, context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, nobodysFault) {
			return
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, source := range sources(from, user) {
		if err == nil {
			l.brake.Right(source)
		} else {
			l.brake.Wrong(source, l.now())
		}
	}
}

func (s *server) loginRoutes() []route {
	return []route{
		here("GET /access/ticket", func(context.Context, *call) (any, error) { return nil, nil }),
		here("POST /access/ticket", s.login, required(short("username", 64)), short("realm", 32), required(text("password")), text("otp"), text("tfa-challenge"),
			short("path", 64), short("privs", 64), flag("new-format")),
		here("DELETE /sauh/token", s.giveUpToken),
	}
}

// login answers every failure alike, so that nobody learns which users there are. The reason is in the log.
func (s *server) login(ctx context.Context, c *call) (any, error) {
	user := c.args["username"]
	if realm := c.args["realm"]; realm != "" {
		user += "@" + realm
	}
	answer, err := s.tryLogin(ctx, c, user)
	if err != nil {
		s.log.Warn("login refused", "user", user, "from", c.from, "why", err)
		return nil, errorf(http.StatusUnauthorized, "authentication failure")
	}
	return answer, nil
}

func (s *server) tryLogin(ctx context.Context, c *call, user string) (any, error) {
	if err := s.logins.wait(c.from, user); err != nil {
		return nil, err
	}
	keys, err := s.signingKeys(ctx)
	if err != nil {
		return nil, err
	}
	book, err := s.book()
	if err != nil {
		return nil, err
	}
	now, challenge := time.Now(), access.Challenge{}
	missing := false
	if again := c.args["tfa-challenge"]; again != "" {
		if err = keys.VerifyChallenge(again, user, now); err == nil {
			err = s.secondFactor(ctx, user, c.args["password"])
		}
	} else if err = s.firstFactor(ctx, c.from, book, user, c.args["password"]); err == nil && !isTicket(c.args["password"]) {
		challenge, missing = book.Factors.Challenge(user)
		if otp := c.args["otp"]; missing && otp != "" {
			missing, err = false, s.secondFactor(ctx, user, otp)
		}
	}
	if err == nil {
		err = book.MayLogIn(user, now)
	}
	s.logins.ended(c.from, user, err)
	if err != nil {
		return nil, err
	}
	c.loggedIn = user
	if missing {
		c.told = append(c.told, slog.Bool("second-factor-missing", true))
		return obj{"username": user, "ticket": keys.ChallengeTicket(user, challenge, now), "CSRFPreventionToken": keys.CSRF(user, now), "NeedTFA": 1}, nil
	}
	rights := book.Rights(user)
	if path := c.args["path"]; path != "" {
		return obj{"username": user}, rights.Need(path, pveconf.SplitList(c.args["privs"])...)
	}
	return s.ticket(ctx, rights, keys.Ticket(user, book.Password(user), now), keys.CSRF(user, now)), nil
}

// giveUpToken deletes the token that asks for it. Proxmox VE lets no token do that.
func (s *server) giveUpToken(ctx context.Context, c *call) (any, error) {
	id := c.who.ID()
	if _, _, isToken := access.SplitToken(id); !isToken {
		return nil, errorf(http.StatusBadRequest, "%s did not log in with a token", id)
	}
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.RemoveToken(id) })
}

func (s *server) ticket(ctx context.Context, rights *access.Rights, ticket, csrf string) obj {
	caps := obj{}
	for part, privileges := range rights.Capabilities() {
		caps[part] = ones(privileges)
	}
	answer := obj{"username": rights.ID(), "ticket": ticket, "CSRFPreventionToken": csrf, "cap": caps}
	if st, err := s.b.Cluster.Status(ctx); err == nil && rights.Has("/", "Sys.Audit") {
		answer["clustername"] = st.Name
	}
	return answer
}

// ones prints a set as Proxmox VE does.
func ones(set map[string]bool) obj {
	out := obj{}
	for k := range set {
		out[k] = 1
	}
	return out
}

func isTicket(password string) bool { return strings.HasPrefix(password, "PVE:") }

// firstFactor returns nil if the password is that of the user, or a ticket of his. Root's ticket stands for everybody's.
func (s *server) firstFactor(ctx context.Context, from string, book *access.Book, user, password string) error {
	if isTicket(password) {
		of, err := book.Keys.Verify(password, book.Password, time.Now())
		if err == nil && (of == user || of == access.Root) {
			return book.MayLogIn(of, time.Now())
		}
		return access.ErrTicket
	}
	return s.password(ctx, from, book, user, password)
}

// password does the same work for a user who does not exist.
func (s *server) password(ctx context.Context, from string, book *access.Book, user, password string) error {
	select {
	case s.logins.turns <- struct{}{}:
		defer func() { <-s.logins.turns }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := s.logins.wait(from, user); err != nil { // others from there were wrong while this one waited for its turn
		return err
	}
	name, realm, _ := access.SplitUser(user)
	if _, err := book.User(user); err == nil && realm == "pam" {
		return s.b.Access.HostPassword(ctx, name, password)
	}
	hash := ""
	if realm == "pve" {
		hash = book.Passwords[name]
	}
	if !access.VerifyPassword(hash, password) {
		return errors.New("wrong password")
	}
	return nil
}

// secondFactor takes the answer only once it is written down that it was used.
func (s *server) secondFactor(ctx context.Context, user, answer string) error {
	var wrong error
	err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		wrong = b.Factors.Answer(user, answer, time.Now())
		return nil
	})
	if wrong != nil { // also where that could not be written down
		return wrong
	}
	return err
}

// signingKeys makes a new key when it is time for one. Without a quorum the old one signs on.
func (s *server) signingKeys(ctx context.Context) (access.Keys, error) {
	book, err := s.book()
	if err != nil || !book.Keys.Due(time.Now()) {
		return keysOf(book), err
	}
	var keys access.Keys
	err = s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		if now := time.Now(); b.Keys.Due(now) {
			secret := make([]byte, access.KeySize)
			_, _ = rand.Read(secret) // never fails
			b.Keys = b.Keys.Rotate(now, secret)
		}
		keys = b.Keys
		return nil
	})
	if errors.Is(err, model.ErrNoQuorum) && len(book.Keys) > 0 {
		return book.Keys, nil
	}
	return keys, err
}

func keysOf(b *access.Book) access.Keys {
	if b == nil {
		return nil
	}
	return b.Keys
}
