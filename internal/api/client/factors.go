package client

import (
	"cmp"
	"context"
	"net/url"
)

// Factor is one of a user's second factors, without its secret.
type Factor struct {
	ID          string `json:"id"`
	Type        string `json:"type"` // totp or recovery
	Description string `json:"description"`
	Created     int64  `json:"created"` // Unix seconds
	Enable      int    `json:"enable"`  // 0 while an app is disabled
}

// UserFactors are the second factors of one user.
type UserFactors struct {
	User    string   `json:"userid"`
	Entries []Factor `json:"entries"`
}

func factorPath(user string) string { return "/access/tfa/" + esc(user) }

// AllFactors lists the second factors of all users who have any.
func (c *Client) AllFactors(ctx context.Context) (list []UserFactors, err error) {
	return list, c.get(ctx, "/access/tfa", nil, &list)
}

// Factors lists a user's second factors.
func (c *Client) Factors(ctx context.Context, user string) (list []Factor, err error) {
	return list, c.get(ctx, factorPath(user), nil, &list)
}

// AddTOTP adds an authenticator app with the secret in uri, verified by its current code. password is the caller's;
// root needs none.
func (c *Client) AddTOTP(ctx context.Context, user, description, uri, code, password string) error {
	return c.post(ctx, factorPath(user),
		values("type", "totp", "description", description, "totp", uri, "value", code, "password", password), nil)
}

// AddRecovery replaces a user's recovery keys and returns the new ones, which cannot be retrieved again. password is as
// for AddTOTP.
func (c *Client) AddRecovery(ctx context.Context, user, password string) (keys []string, err error) {
	var result struct{ Recovery []string }
	err = c.post(ctx, factorPath(user), values("type", "recovery", "password", password), &result)
	return result.Recovery, err
}

// RemoveFactor deletes one second factor; password is as for AddTOTP.
func (c *Client) RemoveFactor(ctx context.Context, user, id, password string) error {
	return c.del(ctx, factorPath(user)+"/"+esc(id), values("password", password), nil)
}

// UnlockFactors lifts the lockout after too many wrong codes, and reports whether the user was locked out.
func (c *Client) UnlockFactors(ctx context.Context, user string) (wasLocked bool, err error) {
	var n int
	err = c.put(ctx, "/access/users/"+esc(user)+"/unlock-tfa", url.Values{}, &n)
	return n != 0, err
}

// EnableFactor enables or disables an authenticator app; password is as for AddTOTP.
func (c *Client) EnableFactor(ctx context.Context, user, id string, enable bool, password string) error {
	return c.put(ctx, factorPath(user)+"/"+esc(id),
		values("enable", cmp.Or(boolParam(enable), "0"), "password", password),
		nil)
}
