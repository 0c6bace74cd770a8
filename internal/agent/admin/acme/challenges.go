package acme

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/miekg/dns"

	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// answerHTTP serves one HTTP-01 response until stop is called.
func answerHTTP(ctx context.Context, address, path, response string) (stop func(), err error) {
	ln, err := network.Listen(ctx, address)
	if err != nil {
		return nil,
			fmt.Errorf("answer the HTTP challenge: %w; stop the program that uses the port, or use a DNS plugin", err)
	}
	srv := &http.Server{
		ReadTimeout: requestTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != path {
				http.NotFound(w, r)
				return
			}
			_, _ = io.WriteString(w, response) // the certificate authority reports a failure
		}),
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = srv.Serve(ln) // until stop
	}()
	return func() {
		_ = srv.Close()
		<-done
	}, nil
}

// hookTimeout allows for a provider's slow API.
const hookTimeout = 5 * time.Minute

// changeTXT adds or removes the TXT record of a DNS-01 challenge. name ends with a dot.
func changeTXT(ctx context.Context, p acmeconf.Plugin, add bool, name, value string) error {
	if p.API == acmeconf.NSUpdate {
		return updateZone(ctx, p, add, name, value)
	}
	action := "cleanup"
	if add {
		action = "present"
	}
	var env []string
	for key, value := range p.Data {
		if key != "HOOK" {
			env = append(env, key+"="+value)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()
	_, err := sys.OutputWithEnv(ctx, env, p.Data["HOOK"], action, name, value)
	// do not quote the hook's output, which may contain the plugin's credentials in any encoding
	if exit, ran := errors.AsType[exitError](err); ran {
		return fmt.Errorf("the hook has failed with status %d; run it by hand to see why", exit.ExitCode())
	}
	if err != nil {
		return errors.New("the hook cannot be started, or has timed out; check that HOOK names a program on every node")
	}
	return nil
}

type exitError interface {
	error
	ExitCode() int
}

func tsigOf(p acmeconf.Plugin) (acmeconf.TSIG, error) {
	file := p.Data["NSUPDATE_KEY"]
	if file == "" {
		return acmeconf.ParseTSIG(p.Data["NSUPDATE_TSIG"])
	}
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || info.Size() == 0 || info.Size() > 64<<10 {
		return acmeconf.TSIG{}, fmt.Errorf("this node has no key file %s", file)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return acmeconf.TSIG{}, err
	}
	return acmeconf.ParseTSIG(string(text))
}

// updateZone sends an RFC 2136 update.
func updateZone(ctx context.Context, p acmeconf.Plugin, add bool, name, value string) error {
	key, err := tsigOf(p)
	if err != nil {
		return err
	}
	c := &dns.Client{Net: "tcp", Timeout: requestTimeout, TsigSecret: map[string]string{dns.Fqdn(key.Name): key.Secret}}
	zone := p.Data["NSUPDATE_ZONE"]
	if zone == "" {
		if zone, err = findZone(ctx, c, p.Server(), name); err != nil {
			return err
		}
	}
	update := new(dns.Msg).SetUpdate(dns.Fqdn(zone))
	record := []dns.RR{
		&dns.TXT{
			Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: 60}, Txt: []string{value},
		},
	}
	if add {
		update.Insert(record)
	} else {
		update.Remove(record)
	}
	const allowedSkew = 300 // seconds, as RFC 8945 recommends
	update.SetTsig(dns.Fqdn(key.Name), dns.Fqdn(key.Algorithm), allowedSkew, time.Now().Unix())
	reply, _, err := c.ExchangeContext(ctx, update, p.Server())
	if reply != nil && reply.Rcode != dns.RcodeSuccess {
		return fmt.Errorf(
			"%s refused the update of %s with %s; check the TSIG key, the clocks, and the update policy of zone %s",
			p.Server(), name, dns.RcodeToString[reply.Rcode], zone,
		)
	}
	if err != nil {
		return fmt.Errorf("update %s at %s: %w", name, p.Server(), err)
	}
	return nil
}

func findZone(ctx context.Context, c *dns.Client, server, name string) (string, error) {
	reply, _, err := c.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, dns.TypeSOA), server)
	if err != nil {
		return "", fmt.Errorf("find the zone of %s: %w; check NSUPDATE_SERVER", name, err)
	}
	for _, record := range append(reply.Answer, reply.Ns...) {
		if soa, ok := record.(*dns.SOA); ok && dns.IsSubDomain(soa.Hdr.Name, name) {
			return soa.Hdr.Name, nil
		}
	}
	return "", fmt.Errorf("%s has no zone for %s; check NSUPDATE_SERVER, or set NSUPDATE_ZONE", server, name)
}
