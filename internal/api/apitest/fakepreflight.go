package apitest

type preflightRole struct{ f *Fake }

func newPreflightRole(f *Fake) *preflightRole { return &preflightRole{f: f} }
