// Checks what programs do with the Java client of fabric8, against the cluster of KUBECONFIG.
//
// Each check uses a separate namespace and prints `ok NAME` or `FAILED NAME: reason`.

import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.api.model.NamespaceBuilder;
import io.fabric8.kubernetes.api.model.apps.DeploymentBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.KubernetesClientException;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;

public class Check {
    // Seconds after which a check fails. Every wait here normally takes far less.
    static final int PATIENCE = 60;

    static KubernetesClient client;

    interface Steps {
        void run(String namespace) throws Exception;
    }

    public static void main(String[] arguments) {
        client = new KubernetesClientBuilder().build();
        boolean passed = check("objects", Check::objects);
        passed &= check("informer", Check::informer);
        passed &= check("deployment", Check::deployment);
        System.exit(passed ? 0 : 1);
    }

    static boolean check(String name, Steps steps) {
        try {
            client.resource(new NamespaceBuilder().withNewMetadata().withName(name).endMetadata().build()).create();
            steps.run(name);
            System.out.println("ok " + name);
            return true;
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.out.println("FAILED " + name + ": " + error);
            return false;
        }
    }

    static void objects(String namespace) {
        var maps = client.configMaps().inNamespace(namespace);
        ConfigMap first = maps.resource(configMap("1")).create();
        maps.withName("sample").edit(map -> new ConfigMapBuilder(map).addToData("other", "2").build());
        expect(Map.of("value", "1", "other", "2"), maps.withName("sample").get().getData());

        try {
            maps.resource(first).update();
            throw new AssertionError("an update of an old version is accepted");
        } catch (KubernetesClientException error) {
            expect("Conflict", error.getStatus().getReason());
        }

        maps.withName("sample").delete();
        expect(null, maps.withName("sample").get());
    }

    // The client watches through WebSocket.
    static void informer(String namespace) throws InterruptedException {
        var maps = client.configMaps().inNamespace(namespace);

        try (var informer = maps.inform()) {
            for (String value : new String[] {"1", "2"}) {
                maps.resource(configMap(value)).serverSideApply();

                until("the informer has the value " + value, () -> {
                    ConfigMap seen = informer.getStore().getByKey(namespace + "/sample");
                    return seen != null && value.equals(seen.getData().get("value"));
                });
            }

            maps.withName("sample").delete();
            until("the informer sees the deletion", () -> informer.getStore().getByKey(namespace + "/sample") == null);
        }
    }

    static void deployment(String namespace) throws InterruptedException {
        var deployment = new DeploymentBuilder()
            .withNewMetadata().withName("web").endMetadata()
            .withNewSpec()
                .withReplicas(0)
                .withNewSelector().addToMatchLabels("app", "web").endSelector()
                .withNewTemplate()
                    .withNewMetadata().addToLabels("app", "web").endMetadata()
                    .withNewSpec().addNewContainer().withName("app").withImage("registry.example/app:1").endContainer().endSpec()
                .endTemplate()
            .endSpec()
            .build();

        var web = client.apps().deployments().inNamespace(namespace).resource(deployment);
        expect("RollingUpdate", web.create().getSpec().getStrategy().getType());
        web.scale(2);

        var pods = client.pods().inNamespace(namespace).withLabel("app", "web");
        until("the Deployment has two pods", () -> pods.list().getItems().size() == 2);
    }

    static ConfigMap configMap(String value) {
        return new ConfigMapBuilder().withNewMetadata().withName("sample").endMetadata().addToData("value", value).build();
    }

    static void expect(Object expected, Object found) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }

    static void until(String what, BooleanSupplier holds) throws InterruptedException {
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE);

        while (!holds.getAsBoolean()) {
            if (System.nanoTime() - end > 0) {
                throw new AssertionError("not within " + PATIENCE + " s: " + what);
            }

            Thread.sleep(50);
        }
    }
}
