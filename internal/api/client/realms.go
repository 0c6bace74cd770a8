package client

import (
	"context"
	"net/http"
	"net/url"
)

// Realm is a row of `realm list`.
type Realm struct {
	Name    string `json:"realm"`
	Type    string `json:"type"`
	Default int    `json:"default,omitempty"`
	Comment string `json:"comment,omitempty"`
}

// Realms lists the realms.
func (c *Client) Realms(ctx context.Context) (list []Realm, err error) {
	return list, c.get(ctx, "/access/domains", nil, &list)
}

// AddRealm makes a realm whose users an OpenID Connect provider knows. settings are parameters of Proxmox VE's API.
func (c *Client) AddRealm(ctx context.Context, name string, settings url.Values) error {
	v := url.Values{"realm": {name}, "type": {"openid"}}
	for key, values := range settings {
		v[key] = values
	}
	return c.post(ctx, "/access/domains", v, nil)
}

// SetRealm changes settings of a realm.
func (c *Client) SetRealm(ctx context.Context, name string, settings url.Values) error {
	return c.put(ctx, "/access/domains/"+esc(name), settings, nil)
}

// RemoveRealm deletes a realm.
func (c *Client) RemoveRealm(ctx context.Context, name string) error {
	return c.del(ctx, "/access/domains/"+esc(name), nil, nil)
}

// OpenIDAddress is where a browser logs in to a realm, to come back to the address back with a code and a state.
func (c *Client) OpenIDAddress(ctx context.Context, realm, back string) (address string, err error) {
	return address, c.post(ctx, "/access/openid/auth-url", values("realm", realm, "redirect-url", back), &address)
}

// OpenIDLogin exchanges these for a header that is valid for two hours.
func (c *Client) OpenIDLogin(ctx context.Context, code, state, back string) (user string, header http.Header, err error) {
	var answer struct {
		User string `json:"username"`
		ticket
	}
	err = c.post(ctx, "/access/openid/login", values("code", code, "state", state, "redirect-url", back), &answer)
	return answer.User, answer.header(), err
}
