package rest

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// extjsKey marks a request below /api2/extjs, which Proxmox VE's web interface and its derivatives use. Paths,
// parameters and permissions are those of /api2/json, but the body reports success or failure and the status is 200
// either way. Only an unauthenticated request still gets 401.

type extjsKey struct{}

// extjsAsJSON rewrites a request below /api2/extjs to [api.Prefix], and marks it for an ExtJS response.
func extjsAsJSON(r *http.Request) *http.Request {
	out, u := r.WithContext(context.WithValue(r.Context(), extjsKey{}, true)), *r.URL
	u.Path, u.RawPath = strings.Replace(u.Path, "extjs", "json", 1), strings.Replace(u.RawPath, "extjs", "json", 1)
	out.URL = &u
	return out
}

func wantsExtjs(r *http.Request) bool {
	wants, _ := r.Context().Value(extjsKey{}).(bool)
	return wants
}

// extjsSuccess converts a JSON response to the ExtJS form without modifying b.
func extjsSuccess(b []byte) []byte {
	return slices.Concat(bytes.TrimSuffix(b, []byte("}")), []byte(`,"success":1}`))
}

// upstreamExtjs converts another node's response to the ExtJS form, because forwarded requests always use api.Prefix.
func upstreamExtjs(resp *http.Response) error {
	if resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/json") {
		return nil
	}
	b, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil {
		return err
	}
	b = extjsSuccess(b)
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(b)), int64(len(b))
	resp.Header.Set("Content-Length", strconv.Itoa(len(b)))
	return nil
}
