package acme

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// infoInterval is the pause between queries that RFC 9773 suggests, unless the server names one.
	infoInterval = 6 * time.Hour
	// maxInfoBytes is far more than a directory or a window needs.
	maxInfoBytes = 64 << 10
)

// suggestedRenewal asks the certificate authority when to renew (ACME Renewal Information, RFC 9773), which is how it
// announces a revocation. The time is zero if it has no such service. pause is the time until the next query.
func (s *Service) suggestedRenewal(
	ctx context.Context, account string, cert *x509.Certificate,
) (at time.Time, pause time.Duration, err error) {
	c, _, err := s.login(account)
	if err != nil {
		return at, infoInterval, err
	}
	var directory struct{ RenewalInfo string }
	if _, err := getJSON(ctx, c.HTTPClient, c.DirectoryURL, &directory); err != nil || directory.RenewalInfo == "" {
		return at, infoInterval, err
	}
	serial := cert.SerialNumber.FillBytes(make([]byte, cert.SerialNumber.BitLen()/8+1)) // in DER, with its sign bit
	encode := base64.RawURLEncoding.EncodeToString
	var info struct {
		SuggestedWindow struct{ Start, End time.Time }
	}
	header, err := getJSON(ctx, c.HTTPClient,
		strings.TrimSuffix(directory.RenewalInfo, "/")+"/"+encode(cert.AuthorityKeyId)+"."+encode(serial), &info)
	if err != nil {
		return at, infoInterval, err
	}
	w := info.SuggestedWindow
	if w.Start.IsZero() || !w.End.After(w.Start) {
		return at, infoInterval, errors.New("the suggested window is invalid")
	}
	pause = infoInterval
	if seconds, err := strconv.ParseUint(header.Get("Retry-After"), 10, 32); err == nil {
		pause = min(time.Duration(seconds)*time.Second, maxBackoff)
	}
	// Serial numbers are random, so this spreads the clients over the window, and gives the same time at each query.
	offset := new(big.Int).Mod(cert.SerialNumber, big.NewInt(int64(w.End.Sub(w.Start))))
	return w.Start.Add(time.Duration(offset.Int64())), pause, nil
}

func getJSON(ctx context.Context, c *http.Client, url string, v any) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("User-Agent", "sauh")
	response, err := c.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("get %s: %s", url, response.Status)
	}
	return response.Header, json.NewDecoder(io.LimitReader(response.Body, maxInfoBytes)).Decode(v)
}
