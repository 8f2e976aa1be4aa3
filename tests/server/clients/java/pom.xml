<!-- The client with its default dependencies, so without BouncyCastle. `.ci/deps java` downloads them. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kontiki</groupId>
  <artifactId>fabric8-check</artifactId>
  <version>0</version>
  <prerequisites>
    <maven>3.10.0</maven>
  </prerequisites>
  <properties>
    <maven.compiler.release>25</maven.compiler.release>
  </properties>
  <dependencies>
    <dependency>
      <groupId>io.fabric8</groupId>
      <artifactId>kubernetes-client</artifactId>
      <version>8.0.0</version>
    </dependency>
  </dependencies>
</project>
