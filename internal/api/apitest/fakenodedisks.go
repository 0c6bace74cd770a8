package apitest

type nodeDisksRole struct{ f *Fake }

func newNodeDisksRole(f *Fake) *nodeDisksRole { return &nodeDisksRole{f: f} }
