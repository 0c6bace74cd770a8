package access

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
)

// Factors serves the second factors of users.
type Factors struct {
	accounts api.Access
	confirm  ConfirmFunc
}

// NewFactors returns a handler that uses the given dependencies.
func NewFactors(accounts api.Access, confirm ConfirmFunc) *Factors {
	return &Factors{accounts: accounts, confirm: confirm}
}

// Routes returns the routes that h serves.
func (h *Factors) Routes() []rest.Route {
	password := rest.Secret(rest.MaxText("password", 64))
	return []rest.Route{
		rest.Handle("GET /access/tfa", h.factorList),
		rest.Handle("GET /access/tfa/{userid}", func(_ context.Context, c *rest.Call) (any, error) {
			db, _, err := pathUser(h.accounts, c)
			if err != nil {
				return nil, err
			}
			return factorRows(db.Factors[c.Args["userid"]]), nil
		}),
		rest.Handle("POST /access/tfa/{userid}", h.factorAdd, rest.Required(rest.OneOf("type", "totp", "recovery")),
			rest.MaxText("description", 255), rest.Secret(rest.MaxText("totp", 2048)),
			rest.Secret(rest.MaxText("value", 64)), password),
		rest.Handle("GET /access/tfa/{userid}/{id}", h.factorGet),
		rest.Handle("PUT /access/tfa/{userid}/{id}", h.factorSet, rest.MaxText("description", 255), rest.Flag("enable"),
			password),
		rest.Handle("DELETE /access/tfa/{userid}/{id}", h.factorRemove, password),
		rest.Handle("PUT /access/users/{userid}/unlock-tfa", h.factorUnlock),
	}
}

// factorRows lists a user's factors without their secrets.
func factorRows(u *access.UserFactors) []rest.Object {
	out := []rest.Object{}
	if u == nil {
		return out
	}
	for _, e := range u.TOTP {
		out = append(out, rest.Object{
			"type": "totp", "id": e.ID, "description": e.Description, "created": e.Created,
			"enable": rest.Bit(!e.Disabled),
		})
	}
	if u.Recovery != nil {
		out = append(out, rest.Object{
			"type": "recovery", "id": "recovery", "description": "",
			"created": u.Recovery.Created, "enable": 1,
		})
	}
	return out
}

func (h *Factors) factorList(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	all, visible := c.Caller.NeedAny("/access/groups", "User.Modify", "Sys.Audit") == nil,
		c.Caller.UsersWith("User.Modify", "Sys.Audit")
	out := []rest.Object{}
	for _, id := range slices.Sorted(maps.Keys(db.Factors)) {
		if all || id == c.Caller.ID() || slices.Contains(visible, id) {
			out = append(out, rest.Object{"userid": id, "entries": factorRows(db.Factors[id])})
		}
	}
	return out, nil
}

// factorAdd adds a factor. Its response is the only one that contains the recovery keys.
func (h *Factors) factorAdd(ctx context.Context, c *rest.Call) (any, error) {
	if err := h.confirm(ctx, c, "password"); err != nil {
		return nil, err
	}
	user, now, response := c.Args["userid"], time.Now(), rest.Object{}
	return response, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		if _, err := b.User(user); err != nil {
			return err
		}
		if c.Args["type"] == "recovery" {
			var random [10][10]byte
			for i := range random {
				_, _ = rand.Read(random[i][:]) // never fails
			}
			response["id"], response["recovery"] = "recovery", b.Factors.AddRecovery(user, random, now)
			return nil
		}
		e := access.TOTPEntry{
			ID: newSecret(), Description: c.Args["description"], Created: now.Unix(), URI: c.Args["totp"],
		}
		response["id"] = e.ID
		return b.Factors.AddTOTP(user, e, c.Args["value"], now)
	})
}

func (h *Factors) factorRemove(ctx context.Context, c *rest.Call) (any, error) {
	if err := h.confirm(ctx, c, "password"); err != nil {
		return nil, err
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		return b.Factors.Remove(c.Args["userid"], c.Args["id"])
	})
}

func (h *Factors) factorUnlock(ctx context.Context, c *rest.Call) (any, error) {
	wasLocked := false
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		wasLocked = b.Factors.Unlock(c.Args["userid"])
		return nil
	})
	return rest.Bit(wasLocked), err
}

func noFactor(c *rest.Call) error {
	return rest.NotFoundf("no such tfa entry '%s' of user '%s'", c.Args["id"], c.Args["userid"])
}

func (h *Factors) factorGet(_ context.Context, c *rest.Call) (any, error) {
	db, _, err := pathUser(h.accounts, c)
	if err != nil {
		return nil, err
	}
	for _, row := range factorRows(db.Factors[c.Args["userid"]]) {
		if row["id"] == c.Args["id"] {
			return row, nil
		}
	}
	return nil, noFactor(c)
}

// factorSet renames, disables or enables an authenticator app.
func (h *Factors) factorSet(ctx context.Context, c *rest.Call) (any, error) {
	if err := h.confirm(ctx, c, "password"); err != nil {
		return nil, err
	}
	if c.Args["id"] == "recovery" {
		return nil, rest.InvalidParam("id", "recovery keys cannot be changed; delete them, or generate new ones")
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		u := b.Factors[c.Args["userid"]]
		if u == nil {
			return noFactor(c)
		}
		i := slices.IndexFunc(u.TOTP, func(e access.TOTPEntry) bool { return e.ID == c.Args["id"] })
		if i < 0 {
			return noFactor(c)
		}
		if c.Args.Has("description") {
			u.TOTP[i].Description = c.Args["description"]
		}
		if c.Args.Has("enable") {
			u.TOTP[i].Disabled = !c.Args.Bool("enable")
		}
		return nil
	})
}
