package api

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

func (s *server) factorRoutes() []route {
	password := short("password", 64)
	return []route{
		here("GET /access/tfa", s.factorsOfAll),
		here("GET /access/tfa/{userid}", func(_ context.Context, c *call) (any, error) {
			book, _, err := s.asked(c)
			if err != nil {
				return nil, err
			}
			return factorRows(book.Factors[c.args["userid"]]), nil
		}),
		here("POST /access/tfa/{userid}", s.factorAdd, required(oneOf("type", "totp", "recovery")), short("description", 255), short("totp", 2048), short("value", 64), password),
		here("DELETE /access/tfa/{userid}/{id}", s.factorRemove, password),
		here("PUT /access/users/{userid}/unlock-tfa", s.factorUnlock),
	}
}

// factorRows say what there is, without any secret.
func factorRows(u *access.UserFactors) []obj {
	out := []obj{}
	if u == nil {
		return out
	}
	for _, e := range u.TOTP {
		out = append(out, obj{"type": "totp", "id": e.ID, "description": e.Description, "created": e.Created, "enable": b01(!e.Disabled)})
	}
	if u.Recovery != nil {
		out = append(out, obj{"type": "recovery", "id": "recovery", "description": "", "created": u.Recovery.Created, "enable": 1})
	}
	return out
}

func (s *server) factorsOfAll(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	all, some := c.who.NeedAny("/access/groups", "User.Modify", "Sys.Audit") == nil, c.who.UsersWith("User.Modify", "Sys.Audit")
	out := []obj{}
	for _, id := range slices.Sorted(maps.Keys(book.Factors)) {
		if all || id == c.who.ID() || slices.Contains(some, id) {
			out = append(out, obj{"userid": id, "entries": factorRows(book.Factors[id])})
		}
	}
	return out, nil
}

// confirm asks everybody but root for his own password: a ticket that was found somewhere must not become an account.
func (s *server) confirm(ctx context.Context, c *call, param string) error {
	if c.who.ID() == access.Root {
		return nil
	}
	if !c.args.has(param) {
		return invalidParam(param, "password is required to modify user")
	}
	user := c.who.ID()
	if err := s.logins.wait(c.from, user); err != nil {
		return err
	}
	book, err := s.b.Access.Book()
	if err != nil {
		return err
	}
	err = s.password(ctx, c.from, book, user, c.args[param])
	s.logins.ended(c.from, user, err)
	if err != nil {
		return model.Errorf(model.ErrForbidden, "your own password is wrong")
	}
	return nil
}

// factorAdd tells recovery keys once.
func (s *server) factorAdd(ctx context.Context, c *call) (any, error) {
	if err := s.confirm(ctx, c, "password"); err != nil {
		return nil, err
	}
	user, now, answer := c.args["userid"], time.Now(), obj{}
	return answer, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		if _, err := b.User(user); err != nil {
			return err
		}
		if c.args["type"] == "recovery" {
			var random [10][10]byte
			for i := range random {
				_, _ = rand.Read(random[i][:]) // never fails
			}
			answer["id"], answer["recovery"] = "recovery", b.Factors.AddRecovery(user, random, now)
			return nil
		}
		e := access.TOTPEntry{ID: newSecret(), Description: c.args["description"], Created: now.Unix(), URI: c.args["totp"]}
		answer["id"] = e.ID
		return b.Factors.AddTOTP(user, e, c.args["value"], now)
	})
}

func (s *server) factorRemove(ctx context.Context, c *call) (any, error) {
	if err := s.confirm(ctx, c, "password"); err != nil {
		return nil, err
	}
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.Factors.Remove(c.args["userid"], c.args["id"]) })
}

func (s *server) factorUnlock(ctx context.Context, c *call) (any, error) {
	was := false
	err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		was = b.Factors.Unlock(c.args["userid"])
		return nil
	})
	return b01(was), err
}
