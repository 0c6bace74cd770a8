package health

import "context"

// WithActivation returns a prober that calls activate before its first probe and after each failed one. Without that, a
// node that has not mounted a storage yet would report it as lost, and no guest would be recovered there.
func WithActivation(p Prober, activate func(context.Context) error) Prober {
	return &activating{Prober: p, activate: activate}
}

type activating struct {
	Prober
	activate func(context.Context) error
	active   bool
}

// Probe implements Prober.
func (a *activating) Probe(ctx context.Context) error {
	if !a.active {
		if err := a.activate(ctx); err != nil {
			return err
		}
	}
	err := a.Prober.Probe(ctx)
	a.active = err == nil
	return err
}
