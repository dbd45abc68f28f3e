package shop;

import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The application. Every test slice loads this class, so it depends on no bean. */
@SpringBootApplication
public class Shop {
}
