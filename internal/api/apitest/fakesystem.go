package apitest

type systemRole struct{ f *Fake }

func newSystemRole(f *Fake) *systemRole { return &systemRole{f: f} }
