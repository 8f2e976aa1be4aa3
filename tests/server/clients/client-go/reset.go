package main

import (
	"fmt"
	"sort"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/informers"
)

// informersFollowAReset saves the state of the cluster, changes it and returns to it. An informer then lists again.
func informersFollowAReset(w *world) error {
	post := func(verb string) error {
		return w.typed.RESTClient().Post().AbsPath("/kontiki/v1/dev", verb).Param("name", "check").Do(w.ctx).Error()
	}
	client := w.typed.CoreV1().ConfigMaps(w.namespace)
	factory := informers.NewSharedInformerFactoryWithOptions(w.typed, 0, informers.WithNamespace(w.namespace))
	lister := factory.Core().V1().ConfigMaps().Lister()
	factory.Start(w.ctx.Done())
	shows := func(expected ...string) error {
		sort.Strings(expected)
		return w.until(fmt.Sprint("the informer has ", expected), func() (bool, error) {
			cached, err := lister.List(labels.SelectorFromSet(labels.Set{"app": "test"}))
			found := []string{}
			for _, one := range cached {
				found = append(found, string(one.UID))
			}
			sort.Strings(found)
			return fmt.Sprint(found) == fmt.Sprint(expected), err
		})
	}
	saved, err := client.Create(w.ctx, configMap("saved", nil), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if err := post("save"); err != nil {
		return err
	}
	if err := client.Delete(w.ctx, saved.Name, metav1.DeleteOptions{}); err != nil {
		return err
	}
	abandoned, err := client.Create(w.ctx, configMap("abandoned", nil), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if err := shows(string(abandoned.UID)); err != nil {
		return err
	}
	if err := post("reset"); err != nil {
		return err
	}
	return shows(string(saved.UID))
}
