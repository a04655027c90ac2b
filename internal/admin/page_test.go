package admin

import "testing"

func TestUsersLogInAsThemselves(t *testing.T) {
	got, err := SetAuthor("anna", Page.Name, []byte(`{"by":"root@h1","user":false}`))
	if err != nil || string(got) != `{"by":"anna","user":true}` {
		t.Errorf("%s, %v", got, err)
	}
}
